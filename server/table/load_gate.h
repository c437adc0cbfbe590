// Bounds the bytes of evicted rows that a server loads at once.
#pragma once

#include <atomic>
#include <cstdint>
#include <list>

#include "common/base/mutex.h"

namespace paramo {

// Grants tickets in order of arrival while the granted ones add up to less than
// the limit. A ticket of any size is therefore granted in its turn, and the
// total exceeds the limit by at most one ticket.
//
// Outlives its tickets. Threads: any.
class LoadGate {
 public:
  // A place in the queue and, once granted, a part of the limit.
  class Ticket {
   public:
    // `signal` outlives the ticket, and is set if the grant comes later.
    Ticket(LoadGate& gate, uint64_t bytes, std::atomic<bool>& signal);
    ~Ticket();
    Ticket(const Ticket&) = delete;
    Ticket& operator=(const Ticket&) = delete;

    bool granted() const { return granted_; }
    // Grows the ticket to at least `bytes`. A grant stays valid.
    void Cover(uint64_t bytes);

   private:
    friend class LoadGate;

    LoadGate& gate_;
    std::atomic<bool>& signal_;
    // Guarded by the gate's mutex.
    uint64_t bytes_;
    std::list<Ticket*>::iterator place_;
    // Written under the gate's mutex before `signal_`. Both are sequentially
    // consistent, so a reader that sees the signal also sees the grant.
    std::atomic<bool> granted_{false};
  };

  explicit LoadGate(uint64_t limit_bytes) : limit_bytes_(limit_bytes) {}

 private:
  bool HasRoom() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_) {
    return granted_bytes_ == 0 || granted_bytes_ < limit_bytes_;
  }
  void Grant(Ticket& ticket) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Enter(Ticket& ticket);
  void Leave(Ticket& ticket);

  const uint64_t limit_bytes_;

  Mutex mu_;
  uint64_t granted_bytes_ ABSL_GUARDED_BY(mu_) = 0;
  std::list<Ticket*> queue_ ABSL_GUARDED_BY(mu_);  // empty if HasRoom()
};

}  // namespace paramo
