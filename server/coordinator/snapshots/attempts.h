// What the running attempts of snapshots and copies share.
#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <string>

#include "common/base/ids.h"
#include "common/base/mutex.h"
#include "server/coordinator/snapshots/leveler.h"

namespace paramo {

// A table is held by one attempt at a time. An attempt has that turn only from
// its first Hold request to the cut or the end of that hold, and never while it
// waits for a store, for workers or for another hold. Threads: any.
class Attempts {
 public:
  struct Turn {
    std::string owner;  // such as "snapshot monday"
    std::set<TableId> tables;
  };

  // Registers an attempt for its lifetime. Threads: one.
  class Entry {
   public:
    Entry(Attempts& attempts, uint64_t id);
    ~Entry();
    Entry(const Entry&) = delete;
    Entry& operator=(const Entry&) = delete;

    // Takes the turn and returns "", or returns the owner of one in its way.
    std::string TryTakeTurn(const Turn& turn);
    void EndTurn();

   private:
    Attempts& attempts_;
    const uint64_t id_;
  };

  std::set<uint64_t> running() const;  // the ids of all entries
  StalledSessions& stalled() { return stalled_; }

 private:
  StalledSessions stalled_;

  mutable Mutex mu_;
  std::set<uint64_t> running_ ABSL_GUARDED_BY(mu_);
  std::map<uint64_t, Turn> turns_ ABSL_GUARDED_BY(mu_);  // by attempt
};

}  // namespace paramo
