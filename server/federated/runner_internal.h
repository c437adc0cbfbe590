// The thread of one federation. It loads the aggregator on demand, loads it
// again after any failure, and holds the requests that have to wait.
#pragma once

#include <functional>
#include <list>
#include <memory>
#include <string>
#include <thread>

#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "server/federated/aggregator_internal.h"

namespace paramo::federated {

struct PendingCall {
  enum class Kind { kUse, kChange, kCreate, kDelete };
  Kind kind = Kind::kUse;
  size_t bytes = 0;
  // Called until it returns a status. Unused by kDelete.
  std::function<Outcome(Aggregator&, absl::Duration waited)> attempt;
  std::function<bool()> cancelled;
  std::function<void(const absl::Status&)> finish;  // called exactly once
  absl::Duration arrived;
};

// NOT_FOUND unless the federation has a table.
absl::Status CheckHasTable(const Host& host, const std::string& name);

// Threads: any.
class Runner {
 public:
  Runner(Host& host, const Clock& clock, MetricsRegistry& metrics,
         std::string name);
  ~Runner();  // finishes all calls and joins the thread

  // Errors: UNAVAILABLE  the queue is full or the thread has ended; the call
  //                      is not finished
  absl::Status Post(PendingCall call);
  // The thread ends by itself after a minute without requests.
  bool stopped() const;

 private:
  void Run();
  bool TakeCalls(std::list<PendingCall>& calls);
  void Serve(std::list<PendingCall>& calls);
  Outcome Attempt(PendingCall& call);
  void DiscardIfStale();
  absl::Status Load();

  Host& host_;
  const Clock& clock_;
  MetricsRegistry& metrics_;
  const std::string name_;

  // Used by the thread only.
  std::unique_ptr<Aggregator> aggregator_;
  absl::Status load_error_;
  absl::Duration next_load_at_ = -absl::InfiniteDuration();

  mutable Mutex mu_;
  CondVar posted_;
  std::list<PendingCall> inbox_ ABSL_GUARDED_BY(mu_);
  size_t held_bytes_ ABSL_GUARDED_BY(mu_) = 0;
  absl::Duration last_post_ ABSL_GUARDED_BY(mu_) = clock_.Now();
  bool stopped_ ABSL_GUARDED_BY(mu_) = false;

  std::thread thread_;
};

}  // namespace paramo::federated
