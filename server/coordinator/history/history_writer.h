// Stores the leader's history, on a thread of its own.
#pragma once

#include <memory>

#include "absl/status/status.h"
#include "common/base/periodic_thread.h"
#include "common/clock/calendar.h"
#include "server/coordinator/history/history.h"
#include "server/coordinator/kv/kv_store.h"
#include "server/coordinator/leader/leadership.h"

namespace paramo {

// A failed write is repeated a second later, and never ends the term. Borrows
// its arguments. Threads: one.
class HistoryWriter {
 public:
  HistoryWriter(const Leadership& leadership, KvStore& kv,
                const Calendar& calendar);

  // Stops the thread, and stores what is left. Call it before the term ends.
  void Finish();

 private:
  void Write(bool all);
  void TakeChanges(Term& term, bool all);
  // Stores as much of pending_ as one transaction holds.
  absl::Status WriteSome(const StoreFence& fence);

  const Leadership& leadership_;
  KvStore& kv_;
  const Calendar& calendar_;

  // The thread's, and the owner's after Finish.
  std::weak_ptr<Term> term_;  // that pending_ is from
  HistoryChanges pending_;
  bool is_failing_ = false;

  PeriodicThread thread_;
};

}  // namespace paramo
