#include "client/core/peer_wait.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "client/core/core.h"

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
  std::vector<PullPart> parts;
  CallOptions options;
  Promise<Status> promise;
  absl::Duration started_at;
  absl::Duration sent_at;
  absl::Duration deadline;
};

GatedPulls::GatedPulls(Core& core, std::shared_ptr<Session> session,
                       std::string job)
    : core_(core), session_(std::move(session)), job_(std::move(job)) {}

Future<Status> GatedPulls::Pull(std::span<const PullPart> parts,
                                const CallOptions& options,
                                absl::Duration timeout) {
  const absl::Duration now = core_.clock().Now();
  const auto pull = std::make_shared<Pending>(
      Pending{.parts = {parts.begin(), parts.end()},
              .options = options,
              .promise = Promise<Status>(core_.arrivals()),
              .started_at = now,
              .sent_at = now,
              .deadline = now + timeout});
  {
    MutexLock lock(mu_);
    clocks_.insert(options.clock);
  }
  Send(pull);
  return pull->promise.future();
}

void GatedPulls::Send(const std::shared_ptr<Pending>& pull) {
  pull->sent_at = core_.clock().Now();
  pull->options.deadline = absl::ToChronoMilliseconds(
      std::clamp(pull->deadline - pull->sent_at, absl::Milliseconds(1),
                 core_.Deadline({})));
  core_.Pull(pull->parts, session_, pull->options)
      .then([self = shared_from_this(), pull](Status status) {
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
    const bool server_says = status.code() == Code::kDeadlineExceeded &&
                             status.message().starts_with("job ");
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
      details.reason = "deadline";
      details.elapsed = absl::ToChronoMilliseconds(now - pull->started_at);
      details.hint = kJobTimeoutHint;
      status = Status(Code::kDeadlineExceeded, std::move(details));
    }
    if (!retry) {
      clocks_.erase(clocks_.find(pull->options.clock));
      wait_.Reset();
    }
  }
  if (retry) {
    Send(pull);
  } else {
    pull->promise.Set(std::move(status));
  }
}

uint64_t GatedPulls::PendingClock() {
  MutexLock lock(mu_);
  return clocks_.empty() ? 0 : *clocks_.rbegin();
}

void GatedPulls::NoteAwaited(const std::string& awaited) {
  std::string line;
  {
    MutexLock lock(mu_);
    if (awaited.empty() || clocks_.empty()) return;
    awaited_ = awaited;
    awaited_at_ = core_.clock().Now();
    line = wait_.Continue(awaited_at_, job_, awaited);
  }
  if (!line.empty()) core_.Log(line);
}

void GatedPulls::Close() {
  MutexLock lock(mu_);
  closed_ = true;
}

}  // namespace paramo::client
