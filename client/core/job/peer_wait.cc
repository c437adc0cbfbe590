#include "client/core/job/peer_wait.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "client/core/calls/errors.h"
#include "client/core/core.h"
#include "client/core/job/ended_steps.h"

namespace paramo::client {

std::string WaitTimer::Continue(absl::Duration now, const std::string& job,
                                const std::string& awaited) {
  if (!start_.has_value()) start_ = now;
  elapsed_ = now - *start_;
  if (elapsed_ - logged_ < kWaitLogEvery) return "";
  logged_ = elapsed_;
  return absl::StrCat("job ", job, " has waited ",
                      absl::ToInt64Seconds(elapsed_), " s for ", awaited);
}

struct GatedPulls::Pending {
  explicit Pending(Promise<Status> result) : promise(std::move(result)) {}

  std::vector<PullPart> parts;
  CallOptions options;
  Promise<Status> promise;
  absl::Duration started_at;
  absl::Duration sent_at;
  absl::Duration deadline;
  bool push_failed = false;  // of a PushPull

  Mutex mu;  // held while an attempt starts, because that reads the keys
  DropHook drop_attempt ABSL_GUARDED_BY(mu);
  bool lacks_arrays ABSL_GUARDED_BY(mu) = false;
};

GatedPulls::GatedPulls(Core& core, std::shared_ptr<Session> session,
                       std::string job)
    : core_(core), session_(std::move(session)), job_(std::move(job)) {}

std::shared_ptr<GatedPulls::Pending> GatedPulls::Add(
    std::span<const PullPart> parts, const CallOptions& options,
    absl::Duration timeout) {
  const absl::Duration now = core_.clock().Now();
  auto pull = std::make_shared<Pending>(core_.MakePromise<Status>());
  pull->parts.assign(parts.begin(), parts.end());
  pull->options = options;
  pull->started_at = pull->sent_at = now;
  pull->deadline = now + timeout;
  MutexLock lock(mu_);
  clocks_.insert(options.clock);
  return pull;
}

Future<Status> GatedPulls::FutureOf(const std::shared_ptr<Pending>& pull) {
  Future<Status> future = pull->promise.future();
  Core::DropHookOf(future) = [weak = std::weak_ptr(pull)](bool frees_arrays) {
    DropHook drop;
    if (const std::shared_ptr<Pending> pending = weak.lock()) {
      MutexLock lock(pending->mu);
      pending->lacks_arrays = frees_arrays;
      drop = pending->drop_attempt;
    }
    if (drop) drop(frees_arrays);
  };
  return future;
}

std::string GatedPulls::ExplainOwnWait(uint64_t clock) const {
  const std::shared_ptr<EndedSteps>& steps = session_->ended_steps();
  return steps == nullptr ? "" : steps->ExplainOwnWait(clock);
}

void GatedPulls::Finish(Pending& pull, Status status) {
  {
    MutexLock lock(mu_);
    clocks_.erase(clocks_.find(pull.options.clock));
    wait_.Reset();
  }
  pull.promise.Set(std::move(status));
}

Future<Status> GatedPulls::Pull(std::span<const PullPart> parts,
                                const CallOptions& options,
                                absl::Duration timeout) {
  const std::shared_ptr<Pending> pull = Add(parts, options, timeout);
  Send(pull);
  return FutureOf(pull);
}

PushPullFutures GatedPulls::PushPull(std::span<const PushPart> pushes,
                                     std::span<const PullPart> pulls,
                                     const CallOptions& options,
                                     uint64_t pull_clock,
                                     absl::Duration timeout) {
  // The push is acknowledged no later than this, however slow the peers are.
  constexpr absl::Duration kHold = absl::Seconds(2);
  CallOptions alone;
  alone.clock = pull_clock;
  alone.codec = options.codec;
  const std::shared_ptr<Pending> pull = Add(pulls, alone, timeout);
  PushPullFutures first =
      core_.PushPull(pushes, pulls, session_, options, pull_clock,
                     std::min(kHold, timeout / 2));
  auto pushed = core_.MakePromise<Result<PushAck>>();
  PushPullFutures futures{pushed.future(), FutureOf(pull)};
  Core::DropHookOf(futures.push) = Core::DropHookOf(first.push);
  {
    MutexLock lock(pull->mu);
    pull->drop_attempt = Core::DropHookOf(first.pull);
  }
  first.push.then([pull, pushed](Result<PushAck> ack) mutable {
    pull->push_failed = !ack.ok();
    pushed.Set(std::move(ack));
  });
  first.pull.then([self = shared_from_this(), pull](Status status) {
    bool again = status.code() == Code::kDeadlineExceeded && !pull->push_failed;
    if (again) {
      MutexLock lock(self->mu_);
      again = !self->closed_;
    }
    again ? self->Send(pull) : self->Finish(*pull, std::move(status));
  });
  return futures;
}

void GatedPulls::Send(const std::shared_ptr<Pending>& pull) {
  pull->sent_at = core_.clock().Now();
  pull->options.deadline = absl::ToChronoMilliseconds(
      std::clamp(pull->deadline - pull->sent_at, absl::Milliseconds(1),
                 core_.Deadline({})));
  Future<Status> attempt;
  {
    MutexLock lock(pull->mu);
    attempt =
        pull->lacks_arrays
            ? core_.MakeReady(Status(Code::kCancelled, "its future is gone"))
            : core_.Pull(pull->parts, session_, pull->options);
    pull->drop_attempt = Core::DropHookOf(attempt);
  }
  attempt.then([self = shared_from_this(), pull](Status status) {
    self->OnResponse(pull, std::move(status));
  });
}

void GatedPulls::OnResponse(const std::shared_ptr<Pending>& pull,
                            Status status) {
  const absl::Duration now = core_.clock().Now();
  bool retry = false;
  {
    MutexLock lock(mu_);
    // The server's explanation may arrive after the deadline, and the
    // coordinator may be down, so either one's word is enough.
    const bool server_says = status.details().reason == kSlowWorkersReason;
    const bool gated =
        server_says || (status.code() == Code::kDeadlineExceeded &&
                        awaited_at_ >= pull->sent_at);
    // A shorter attempt could end before either has said so again.
    constexpr absl::Duration kAttemptMin = absl::Milliseconds(500);
    retry = gated && !closed_ && now + kAttemptMin < pull->deadline;
    if (gated && !retry) {
      ErrorDetails details = status.details();
      if (awaited_at_ >= pull->started_at) {
        details.message =
            absl::StrCat("job ", job_, " timed out waiting for ", awaited_);
      }
      details.reason = kSlowWorkersReason;
      details.elapsed = absl::ToChronoMilliseconds(now - pull->started_at);
      details.hint = ExplainOwnWait(pull->options.clock);
      if (details.hint.empty()) details.hint = kJobTimeoutHint;
      status = Status(Code::kDeadlineExceeded, std::move(details));
    }
  }
  if (retry) {
    const std::string own = ExplainOwnWait(pull->options.clock);
    if (!own.empty()) core_.Log(absl::StrCat("job ", job_, ": ", own));
    Send(pull);
  } else {
    Finish(*pull, std::move(status));
  }
}

uint64_t GatedPulls::PendingClock() {
  MutexLock lock(mu_);
  return clocks_.empty() ? 0 : *clocks_.rbegin();
}

std::string GatedPulls::NoteAwaited(const std::string& awaited) {
  MutexLock lock(mu_);
  if (awaited.empty() || clocks_.empty()) return "";
  awaited_ = awaited;
  awaited_at_ = core_.clock().Now();
  return wait_.Continue(awaited_at_, job_, awaited);
}

void GatedPulls::Close() {
  MutexLock lock(mu_);
  closed_ = true;
}

}  // namespace paramo::client
