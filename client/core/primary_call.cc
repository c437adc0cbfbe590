#include "client/core/primary_call.h"

#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "client/core/calls/errors.h"
#include "client/core/control/tried.h"
#include "client/core/core.h"

namespace paramo::client {
namespace {

constexpr absl::Duration kRetryDelay = absl::Milliseconds(50);

// Whether the request may succeed later or at another server. A server that
// lacks the table may not have heard of it yet.
bool IsTransient(const absl::Status& status) {
  return absl::IsUnavailable(status) || absl::IsDeadlineExceeded(status) ||
         absl::IsResourceExhausted(status) || absl::IsCancelled(status) ||
         absl::IsNotFound(status);
}

// A pull waits for the shard's next primary and reports a dropped table.
Status AwaitPrimary(const Table& table, ShardId shard,
                    std::chrono::milliseconds deadline) {
  const Key key = table.KeyPerShard()[shard];
  std::vector<float> row(table.dim());
  return table.Pull({&key, 1}, row, {.deadline = deadline});
}

}  // namespace

Status AskPrimary(Core& core, const Table& table, const PrimaryCall& call,
                  AskServer ask) {
  const absl::Duration start = core.clock().Now();
  const absl::Duration until = start + core.Deadline(call.deadline);
  const auto left = [&] { return until - core.clock().Now(); };
  const auto cancelled = [&] { return call.cancelled && call.cancelled(); };
  Tried tried;
  const auto fail = [&](const absl::Status& status) {
    tried.elapsed = core.clock().Now() - start;
    return FromAbsl(WithTried(status, tried), call.action, table.name());
  };
  const Control::KeepWaiting keep_waiting = [&] {
    return !cancelled() &&
           core.view().map()->address(call.shard) == tried.endpoint;
  };
  LastCause errors;
  while (!cancelled()) {
    tried.endpoint = core.view().map()->address(call.shard);
    ++tried.attempts;
    const absl::Status status =
        tried.endpoint.empty() ? absl::UnavailableError(absl::StrCat(
                                     "shard ", call.shard, " has no primary"))
                               : ask(tried.endpoint, left(), keep_waiting);
    if (status.ok()) return {};
    if (!IsTransient(status)) return fail(status);
    if (absl::IsCancelled(status) && !keep_waiting()) continue;
    const absl::Status explained = errors.Explain(status);
    absl::SleepFor(kRetryDelay);
    const auto deadline = absl::ToChronoMilliseconds(left());
    if (deadline.count() <= 0) {
      return fail(absl::DeadlineExceededError(WithLastError(
          absl::IsDeadlineExceeded(status) ? explained.message()
                                           : "the deadline passed",
          errors.cause())));
    }
    Status served = AwaitPrimary(table, call.shard, deadline);
    if (served.code() == Code::kDeadlineExceeded) {
      ErrorDetails details =
          fail(errors.Explain(absl::DeadlineExceededError(served.message())))
              .details();
      details.hint = served.details().hint;  // it may be an outage's remedy
      return {Code::kDeadlineExceeded, std::move(details)};
    }
    if (!served.ok()) return served;
  }
  return fail(absl::CancelledError("the caller cancelled the call"));
}

}  // namespace paramo::client
