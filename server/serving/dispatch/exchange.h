// A request from its arrival until its reply, whatever its method.
#pragma once

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>

#include "common/base/worker_pool.h"
#include "common/clock/clock.h"
#include "server/rpc/call.h"
#include "server/serving/request_metrics.h"
#include "server/serving/requests.h"

namespace paramo::serving {

// The deadline of a call, and whether its caller has gone. Threads: any.
class CallLife {
 public:
  // Only the call's handler may construct it.
  CallLife(rpc::Call& call, const Clock& clock)
      : clock_(&clock), start_(clock.Now()), timeout_(call.timeout()) {
    call.WhenOver([is_over = is_over_] { *is_over = true; });
  }

  absl::Duration Elapsed() const { return clock_->Now() - start_; }
  bool IsLate() const { return Elapsed() >= timeout_; }
  bool IsCancelled() const { return *is_over_ || IsLate(); }

  // Leaves time for an error that names the cause to reach the caller.
  absl::Duration WaitLimit() const {
    const bool is_endless = timeout_ == absl::InfiniteDuration();
    return (is_endless ? kDefaultWait : kWaitShare * timeout_) - Elapsed();
  }

 private:
  // How long a request without a deadline waits for a version or another shard.
  static constexpr absl::Duration kDefaultWait = absl::Minutes(1);
  static constexpr double kWaitShare = 0.95;  // of a deadline

  const Clock* clock_;
  absl::Duration start_;
  absl::Duration timeout_;
  std::shared_ptr<std::atomic<bool>> is_over_ =
      std::make_shared<std::atomic<bool>>(false);
};

struct TrackedCall {
  std::shared_ptr<rpc::Call> call;
  CallLife life;
};

// The memory and the threads of requests that may wait for each other.
struct RequestCapacity {
  static constexpr size_t kThreadsMax = 4096;

  explicit RequestCapacity(size_t bytes)
      : budget(bytes),
        threads("request",
                std::clamp<size_t>(bytes / kRequestBytesMin, 1, kThreadsMax)) {}

  Budget budget;
  WorkerPool threads;
};

// The resources of one class of requests. Lookups and searches each have their
// own, so that neither can starve the other.
struct RequestClass {
  RequestClass(WorkQueue& work, size_t bytes)
      : queue(work), direct(bytes), forwarded(bytes) {}

  WorkQueue& queue;
  RequestCapacity direct;
  RequestCapacity forwarded;
};

// The part of an Exchange that all methods have. Threads: one at a time.
struct CallState {
  // Records the outcome, and ends the call.
  void Conclude(absl::Status status, SideCall::Bytes reply = nullptr);

  std::shared_ptr<SideCall> call;
  CallLife life;
  RequestMetrics& metrics;
  WorkerPool& threads;
  RequestScope scope;
};

template <typename Request>
struct Exchange : CallState {
  Request request;
};

template <typename Reply>
SideCall::Bytes Serialize(const Reply& reply) {
  return std::make_shared<const std::string>(reply.SerializeAsString());
}

absl::Status CallerGone();
absl::Status StillLoading(uint64_t version);

}  // namespace paramo::serving
