// Lets the calls of a training program wait for a coordinator that is away.
#pragma once

#include <functional>
#include <string>
#include <utility>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"

namespace paramo::client {

// The settings of Cluster::AwaitCoordinator. Threads: any.
class OutageWait {
 public:
  static constexpr absl::Duration kLogEvery = absl::Seconds(10);

  // `clock` outlives this object.
  OutageWait(const Clock& clock, std::function<void(const std::string&)> log)
      : clock_(clock), log_(std::move(log)) {}

  void Set(absl::Duration timeout, std::function<bool()> interrupted);
  bool is_set() const;

  // Returns whether a call goes on that has had no response for `waited`. If it
  // does, this calls Log.
  bool Continue(absl::Duration waited, const absl::Status& cause);

  // Logs `cause` once a call has waited for kLogEvery, and at most that often.
  void Log(absl::Duration waited, const absl::Status& cause);

 private:
  const Clock& clock_;
  const std::function<void(const std::string&)> log_;

  mutable Mutex mu_;
  absl::Duration timeout_ ABSL_GUARDED_BY(mu_);
  std::function<bool()> interrupted_ ABSL_GUARDED_BY(mu_);
  absl::Duration logged_at_ ABSL_GUARDED_BY(mu_) = -absl::InfiniteDuration();
};

}  // namespace paramo::client
