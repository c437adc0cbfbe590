// Waiting for the other workers of a job. Such a wait is bounded by the job's
// timeout instead of the connection's deadline, and says who is awaited.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <string>

#include "absl/time/time.h"
#include "common/base/mutex.h"
#include "paramo/job.h"

namespace paramo::client {

class Core;
class Session;
struct CallOptions;

inline constexpr absl::Duration kWaitLogEvery = absl::Seconds(10);
inline constexpr const char* kJobTimeoutHint =
    "check the awaited workers with `paramo job describe`, or raise the job's "
    "timeout";

// Measures one wait and paces its log lines. Not thread-safe.
class WaitTimer {
 public:
  // Starts or extends the wait. Returns a line to log if one is due, else "".
  std::string Continue(absl::Duration now, const std::string& job,
                       const std::string& awaited);
  void Reset() { *this = WaitTimer(); }
  absl::Duration elapsed() const { return elapsed_; }

 private:
  std::optional<absl::Duration> start_;
  absl::Duration elapsed_;
  absl::Duration logged_;  // elapsed_ at the last line
};

// The pending pulls of one member that the sync policy may hold back. A pull
// that reaches its deadline is sent again if a peer was behind meanwhile; an
// unreachable server still fails it at the connection's deadline.
//
// Life: shared by the JobCore and its pulls in flight. Threads: any.
class GatedPulls : public std::enable_shared_from_this<GatedPulls> {
 public:
  GatedPulls(Core& core, std::shared_ptr<Session> session, std::string job);

  Future<Status> Pull(std::span<const PullPart> parts,
                      const CallOptions& options, absl::Duration timeout);

  // Sends the pulls, which are for `pull_clock`, with a push. If the servers
  // hold them for long, they continue alone.
  PushPullFutures PushPull(std::span<const PushPart> pushes,
                           std::span<const PullPart> pulls,
                           const CallOptions& options, uint64_t pull_clock,
                           absl::Duration timeout);

  // The highest clock of a pending pull; 0 if there is none.
  uint64_t PendingClock();
  // Takes the coordinator's list of the workers that those pulls wait for.
  // Returns a line to log if one is due, else "".
  std::string NoteAwaited(const std::string& awaited);
  // No pull is sent again after this.
  void Close();

 private:
  struct Pending;
  std::shared_ptr<Pending> Add(std::span<const PullPart> parts,
                               const CallOptions& options,
                               absl::Duration timeout);
  // Returns the caller's future, which tells the current attempt of its drop.
  static Future<Status> FutureOf(const std::shared_ptr<Pending>& pull);
  std::string ExplainOwnWait(uint64_t clock) const;
  void Finish(Pending& pull, Status status);
  void Send(const std::shared_ptr<Pending>& pull);
  void OnResponse(const std::shared_ptr<Pending>& pull, Status status);

  Core& core_;
  const std::shared_ptr<Session> session_;  // shared with calls in flight
  const std::string job_;

  Mutex mu_;
  std::multiset<uint64_t> clocks_ ABSL_GUARDED_BY(mu_);
  std::string awaited_ ABSL_GUARDED_BY(mu_);
  absl::Duration awaited_at_ ABSL_GUARDED_BY(mu_) = -absl::InfiniteDuration();
  WaitTimer wait_ ABSL_GUARDED_BY(mu_);
  bool closed_ ABSL_GUARDED_BY(mu_) = false;
};

}  // namespace paramo::client
