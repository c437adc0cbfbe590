// Orders the snapshot attempts of different stores.
#pragma once

#include <cstdint>
#include <deque>
#include <set>

#include "common/base/mutex.h"

namespace paramo {

// One attempt at a time has the turn to cut and write, which bounds the load on
// the servers. An attempt waits for it only once its store has responded, and
// yields it if the store stalls. Threads: any.
class AttemptQueue {
 public:
  // Registers an attempt for its lifetime. Threads: one.
  class Entry {
   public:
    Entry(AttemptQueue& queue, uint64_t id);
    ~Entry();
    Entry(const Entry&) = delete;
    Entry& operator=(const Entry&) = delete;

    // Joins the queue if necessary. Returns whether the attempt has the turn.
    bool TryTakeTurn();
    void Yield();

   private:
    AttemptQueue& queue_;
    const uint64_t id_;
  };

  // The ids of all entries, whether or not they are queued.
  std::set<uint64_t> running() const;

 private:
  mutable Mutex mu_;
  std::set<uint64_t> running_ ABSL_GUARDED_BY(mu_);
  std::deque<uint64_t> queued_ ABSL_GUARDED_BY(mu_);  // the first has the turn
};

}  // namespace paramo
