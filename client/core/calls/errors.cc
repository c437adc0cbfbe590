#include "client/core/calls/errors.h"

#include <algorithm>
#include <optional>
#include <set>
#include <utility>

#include "absl/strings/cord.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/strings/str_join.h"
#include "absl/strings/str_replace.h"
#include "client/core/compression/error_feedback.h"
#include "client/core/compression/step_residuals.h"
#include "client/core/control/tried.h"
#include "client/core/delivery/session.h"
#include "client/core/job/ended_steps.h"
#include "common/base/status.h"
#include "common/health/outage.h"

namespace paramo::client {
namespace {

using wire::Outcome;
using wire::Reason;

constexpr absl::string_view kRemedyUrl = "paramo/remedy";

// "push of tables ads, users".
std::string What(const Call& call, bool of_pulls = false) {
  std::vector<std::string> tables;
  for (const Part& part : call.parts) {
    if (call.pull_promise.has_value() && part.is_pull != of_pulls) continue;
    const std::string& name = part.handle->info.spec.name;
    if (std::find(tables.begin(), tables.end(), name) == tables.end()) {
      tables.push_back(name);
    }
  }
  std::string what = call.is_push && !of_pulls ? "push" : "pull";
  if (tables.empty()) return what;
  if (call.parts[0].form.has(wire::Form::kAssign)) what = "assign";
  if (call.parts[0].form.has(wire::Form::kDelete)) what = "delete";
  const size_t shown = std::min<size_t>(tables.size(), 4);
  absl::StrAppend(&what, tables.size() == 1 ? " of table " : " of tables ",
                  absl::StrJoin(tables.begin(), tables.begin() + shown, ", "));
  if (shown < tables.size()) {
    absl::StrAppend(&what, " and ", tables.size() - shown, " more");
  }
  return what;
}

// Slices of a push by what became of them.
struct Tally {
  int taken = 0;    // applied, accumulated or dropped: answered well
  int refused = 0;  // certainly not applied
  int unknown = 0;
  bool may_have_rows = false;  // a slice with rows is taken or unknown
  bool lacks_rows = false;     // a slice with rows is refused
};

// Whether a parcel that failed may have been applied.
bool MayBeApplied(const Progress& progress) {
  // A refusal is the answer to the number, so earlier attempts that left
  // are refused with it; other errors leave their outcome open.
  const bool answered = progress.answer.code != 0 &&
                        progress.error.code() ==
                            static_cast<absl::StatusCode>(progress.answer.code);
  const auto reason = static_cast<Reason>(progress.answer.reason);
  const bool final_answer =
      answered && !progress.request_refused &&
      reason != Reason::kSessionExpired && reason != Reason::kSessionFenced &&
      reason != Reason::kNotAMember && reason != Reason::kDeadline &&
      reason != Reason::kSeqMismatch;
  return progress.left && !final_answer;
}

// A bundle is answered well although some of its parts may be rejected.
bool IsTaken(const Progress& progress, size_t slice) {
  return progress.error.ok() ||
         (progress.answer.code == 0 && !progress.parts.empty() &&
          progress.OutcomeAt(slice) != Outcome::kNone);
}

bool IsRefused(const Progress& progress, size_t slice) {
  if (progress.answer.code == 0 && !progress.parts.empty()) {
    return !IsTaken(progress, slice);
  }
  return !progress.error.ok() && !MayBeApplied(progress);
}

// Calls visit(slice, its parcel's progress, its index in the parcel).
template <typename Visit>
void ForEachPushedSlice(const Call& call, Visit visit) {
  for (size_t i = 0; i < call.parcels.size(); ++i) {
    if (call.parcels[i].is_pull) continue;
    const std::span<const Slice> slices = call.SlicesOf(call.parcels[i]);
    for (size_t s = 0; s < slices.size(); ++s) {
      visit(slices[s], call.progress[i], s);
    }
  }
}

// Returns what the servers certainly did not use to the residuals.
void SettleResiduals(const Call& call) {
  using Gradient = ErrorFeedback::Gradient;
  if (call.step == nullptr) return;
  call.step->OnFinished(call);
  ForEachPushedSlice(
      call, [&](const Slice& slice, const Progress& progress, size_t index) {
        if (slice.part == Slice::kNoPart) return;
        const Part& part = call.parts[slice.part];
        if (part.feedback == nullptr) return;
        if (IsRefused(progress, index)) {
          part.feedback->TakeBack(part, slice, Gradient::kDiscard);
        } else if (progress.OutcomeAt(index) == Outcome::kDropped) {
          part.feedback->TakeBack(part, slice, Gradient::kKeep);
        }
      });
}

Tally Count(const Call& call) {
  Tally tally;
  ForEachPushedSlice(
      call, [&](const Slice& slice, const Progress& progress, size_t index) {
        const bool is_refused = IsRefused(progress, index);
        ++(IsTaken(progress, index) ? tally.taken
           : is_refused             ? tally.refused
                                    : tally.unknown);
        if (slice.part == Slice::kNoPart) return;
        (is_refused ? tally.lacks_rows : tally.may_have_rows) = true;
      });
  return tally;
}

Applied AppliedOf(const Tally& tally) {
  // The other shards have at most ended the step.
  if (tally.lacks_rows && !tally.may_have_rows) return Applied::kNo;
  if (tally.unknown > 0) return Applied::kUnknown;
  if (tally.refused == 0) return Applied::kYes;
  return tally.taken == 0 ? Applied::kNo : Applied::kPartly;
}

// The parcel whose error is told: the first definite one, else the first.
uint32_t WorstParcel(const Call& call, bool of_pulls) {
  uint32_t first = static_cast<uint32_t>(call.parcels.size());
  for (uint32_t i = 0; i < call.parcels.size(); ++i) {
    const absl::Status& error = call.progress[i].error;
    if (error.ok()) continue;
    if (call.pull_promise.has_value() && call.parcels[i].is_pull != of_pulls) {
      continue;
    }
    if (error.code() != absl::StatusCode::kDeadlineExceeded &&
        error.code() != absl::StatusCode::kCancelled) {
      return i;
    }
    first = std::min(first, i);
  }
  return first;
}

// Lists six items at most, so that a message stays short on a large cluster.
template <typename T>
std::string JoinFirst(const std::set<T>& items) {
  const size_t shown = std::min<size_t>(items.size(), 6);
  std::string text =
      absl::StrJoin(items.begin(), std::next(items.begin(), shown), ", ");
  if (items.size() > shown) {
    absl::StrAppend(&text, " and ", items.size() - shown, " more");
  }
  return text;
}

EndedSteps* EndedStepsOf(const Call& call) {
  return call.session == nullptr ? nullptr : call.session->ended_steps().get();
}

// The gradients of a push that shards have answered in this way.
std::vector<EndedSteps::Section> GradientsWith(Outcome outcome,
                                               const Call& call) {
  std::vector<EndedSteps::Section> sections;
  ForEachPushedSlice(
      call, [&](const Slice& slice, const Progress& progress, size_t index) {
        if (slice.part == Slice::kNoPart || !IsTaken(progress, index)) return;
        const Part& part = call.parts[slice.part];
        if (part.form.edits() || progress.OutcomeAt(index) != outcome) return;
        sections.emplace_back(part.handle->info.id, progress.answer.shard);
      });
  return sections;
}

// Fails an acknowledged push whose gradients came after the end of their step.
Status CheckRepeatedStep(const Call& call, EndedSteps& steps) {
  const auto dropped = GradientsWith(Outcome::kDropped, call);
  if (std::ranges::all_of(dropped, [&](const EndedSteps::Section& section) {
        return steps.WasTaken(call.clock, section);
      })) {
    return {};
  }
  const bool is_partial = MakeAck(call).applied > 0 ||
                          !GradientsWith(Outcome::kAccumulated, call).empty();
  return {Code::kFailedPrecondition,
          ErrorDetails{
              .message = absl::StrCat("gradients were dropped, because this "
                                      "worker has already passed their clock ",
                                      call.clock, "; its next step has clock ",
                                      steps.next_clock()),
              .action = What(call),
              .applied = is_partial ? Applied::kPartly : Applied::kNo,
              .hint = "count the clock from first_clock() through all epochs, "
                      "and end each step only once",
              .reason = "clock_passed"}};
}

// Records the result of a member's push, and returns what its caller gets.
Status JudgeStep(const Call& call, const Status& status, EndedSteps& steps) {
  Status judged = status.ok() && call.repeats_step
                      ? CheckRepeatedStep(call, steps)
                      : status;
  if (std::ranges::none_of(call.parcels, &Parcel::end_of_clock)) return judged;
  if (status.ok()) {
    steps.OnEndAcknowledged(call.clock);
  } else {
    // After a timeout, a loop may go on with another batch at the same clock.
    // Its caller already knows that the step is torn.
    const bool is_torn = status.code() == Code::kDeadlineExceeded &&
                         status.applied() != Applied::kNo;
    steps.OnEndFailed(call.clock, GradientsWith(Outcome::kAccumulated, call),
                      is_torn || status.applied() == Applied::kUnknown);
  }
  return judged;
}

// The outage that holds the call up, unless it is a mere failover.
std::optional<health::Outage> FindOutage(const Call& call,
                                         const ShardMap* map) {
  if (map == nullptr || map->state() == nullptr) return std::nullopt;
  std::vector<ShardId> shards;
  for (uint32_t i = 0; i < call.parcels.size(); ++i) {
    if (call.progress[i].state == ParcelState::kSettled) continue;
    shards.push_back(call.parcels[i].shard);
  }
  std::optional<health::Outage> outage =
      health::ExplainOutage(*map->state(), shards);
  if (outage && outage->kind == health::Outage::Kind::kTransient) return {};
  return outage;
}

std::string DescribeWaitFor(const Call& call, absl::Duration now,
                            const std::optional<health::Outage>& outage) {
  std::set<ShardId> shards;
  std::set<std::string> endpoints;
  int attempts = 0;
  int queued = 0;
  const absl::Status* failed = CauseOf(call);
  for (uint32_t i = 0; i < call.parcels.size(); ++i) {
    const Progress& progress = call.progress[i];
    if (progress.state == ParcelState::kSettled) continue;
    shards.insert(call.parcels[i].shard);
    if (!progress.endpoint.empty()) endpoints.emplace(progress.endpoint);
    attempts = std::max(attempts, progress.attempts);
    queued += progress.state == ParcelState::kQueued;
    if (failed == nullptr && !progress.error.ok()) failed = &progress.error;
  }
  std::string text =
      absl::StrFormat("%s has waited %.1f s for %d of %d sections: shard %s",
                      What(call), absl::ToDoubleSeconds(now - call.start),
                      call.open, call.parcels.size(), JoinFirst(shards));
  if (!endpoints.empty()) absl::StrAppend(&text, " at ", JoinFirst(endpoints));
  if (call.clock > 0) absl::StrAppend(&text, ", clock ", call.clock);
  if (queued > 0) {
    absl::StrAppend(&text, "; ", queued, " behind earlier pushes");
  }
  if (outage) absl::StrAppend(&text, "; ", outage->Describe());
  absl::StrAppend(&text, " (", attempts,
                  attempts == 1 ? " attempt" : " attempts");
  // A server's request for a newer shard map would only mislead in an outage.
  if (failed != nullptr && !(outage && absl::IsAborted(*failed))) {
    absl::StrAppend(&text, "; last: ", paramo::ToString(*failed));
  }
  return absl::StrCat(text, ")");
}

}  // namespace

const absl::Status* CauseOf(const Call& call) {
  const auto rank = [](const absl::Status& cause) {
    if (absl::IsResourceExhausted(cause)) return 2;
    return absl::IsAborted(cause) ? 0 : 1;
  };
  const absl::Status* best = nullptr;
  for (const Progress& progress : call.progress) {
    if (progress.cause.ok() ||
        (progress.state == ParcelState::kSettled && progress.error.ok())) {
      continue;
    }
    if (best == nullptr || rank(progress.cause) >= rank(*best)) {
      best = &progress.cause;
    }
  }
  return best;
}

std::string DescribeWait(const Call& call, absl::Duration now,
                         const ShardMap* map) {
  const std::optional<health::Outage> outage = FindOutage(call, map);
  const std::string text = DescribeWaitFor(call, now, outage);
  return outage ? absl::StrCat(text, "; ", outage->advice) : text;
}

absl::Status TimeoutError(const Call& call, absl::Duration now,
                          const ShardMap* map) {
  const std::optional<health::Outage> outage = FindOutage(call, map);
  absl::Status error =
      absl::DeadlineExceededError(DescribeWaitFor(call, now, outage));
  if (outage) error.SetPayload(kRemedyUrl, absl::Cord(outage->advice));
  return error;
}

Status MakeStatus(const Call& call, absl::Duration now, bool of_pulls) {
  const uint32_t worst = WorstParcel(call, of_pulls);
  if (worst == call.parcels.size()) return Status();
  const Parcel& parcel = call.parcels[worst];
  const Progress& progress = call.progress[worst];
  const Code code = static_cast<Code>(progress.error.code());

  ErrorDetails details;
  const absl::string_view message = progress.error.message();
  details.message = std::string(message.data(), message.size());
  details.action = What(call, of_pulls);
  const auto named = std::ranges::find_if(
      progress.parts,
      [](const wire::PartReply& part) { return part.code != 0; });
  const bool is_named = named != progress.parts.end();
  const Slice& slice = call.SlicesOf(parcel)[is_named ? named->index : 0];
  if (slice.part != Slice::kNoPart) {
    details.table = call.parts[slice.part].handle->info.spec.name;
  }
  details.shard = parcel.shard;
  details.endpoint = progress.endpoint;
  details.attempts = progress.attempts;
  details.elapsed = absl::ToChronoMilliseconds(now - call.start);
  const bool answered =
      is_named ||
      progress.answer.code == static_cast<uint32_t>(progress.error.code());
  const uint32_t reason = is_named ? named->reason : progress.answer.reason;
  details.hint = HintFor(code, answered ? reason : 0);
  details.is_quota_full = answered && progress.answer.is_quota_full;
  if (details.is_quota_full) details.hint = kFullQuotaHint;
  if (answered) details.reason = wire::ReasonName(static_cast<Reason>(reason));
  if (answered && static_cast<Reason>(reason) == Reason::kDeadline &&
      parcel.is_pull && call.parked > absl::ZeroDuration()) {
    details.reason = kSlowWorkersReason;
  }
  const auto remedy = progress.error.GetPayload(kRemedyUrl);
  if (remedy.has_value()) {
    details.hint = std::string(*remedy);
  } else if (const absl::Status* cause =
                 code == Code::kDeadlineExceeded ? CauseOf(call) : nullptr) {
    details.message = WithLastError(details.message, *cause);
    if (absl::IsResourceExhausted(*cause)) {
      details.hint = HintFor(Code::kResourceExhausted, 0);
    }
  }
  if (call.is_push && !of_pulls) {
    const Tally tally = Count(call);
    details.applied = AppliedOf(tally);
    details.sections_taken = tally.taken;
    details.sections = tally.taken + tally.refused + tally.unknown;
    if (details.applied !=
        Applied::kNo) {  // a server speaks only for its shard
      absl::StrReplaceAll(
          {{"nothing was applied", "its shard refused that table's rows"}},
          &details.message);
    }
  } else if (code == Code::kDeadlineExceeded && !remedy.has_value() &&
             EndedStepsOf(call) != nullptr) {
    std::string own = EndedStepsOf(call)->ExplainOwnWait(call.pull_clock);
    if (!own.empty()) details.hint = std::move(own);
  }
  return Status(code, std::move(details));
}

PushAck MakeAck(const Call& call) {
  PushAck ack;
  bool first = true;
  for (uint32_t i = 0; i < call.parcels.size(); ++i) {
    if (call.parcels[i].is_pull) continue;
    const wire::SectionReplyHeader& answer = call.progress[i].answer;
    ack.lsn = std::max(ack.lsn, answer.lsn);
    ack.clock = first ? answer.clock : std::min(ack.clock, answer.clock);
    ack.replicas =
        first ? answer.replicas : std::min(ack.replicas, answer.replicas);
    ack.rows_skipped += answer.rows_skipped;
    for (size_t slice = 0; slice < call.parcels[i].slices; ++slice) {
      const Outcome outcome = call.progress[i].OutcomeAt(slice);
      ack.applied += outcome == Outcome::kApplied;
      ack.accumulated += outcome == Outcome::kAccumulated;
      ack.dropped += outcome == Outcome::kDropped;
    }
    first = false;
  }
  return ack;
}

void KeepPromise(Call& call, absl::Duration now) {
  auto promise = std::exchange(call.promise, {});
  if (auto* pull = std::get_if<Promise<Status>>(&promise)) {
    pull->Set(MakeStatus(call, now));
  } else if (auto* push = std::get_if<Promise<Result<PushAck>>>(&promise)) {
    SettleResiduals(call);
    Status status = MakeStatus(call, now);
    if (EndedSteps* steps = EndedStepsOf(call)) {
      status = JudgeStep(call, status, *steps);
    }
    if (status.ok()) {
      push->Set(MakeAck(call));
    } else {
      push->Set(std::move(status));
    }
    if (call.pull_promise.has_value()) {
      call.pull_promise->Set(MakeStatus(call, now, /*of_pulls=*/true));
    }
  }
}

Status FromAbsl(const absl::Status& status, const std::string& action,
                const std::string& table) {
  if (status.ok()) return Status();
  const Code code = static_cast<Code>(status.code());
  ErrorDetails details;
  const absl::string_view message = status.message();
  details.message = std::string(message.data(), message.size());
  details.action = action;
  details.table = table;
  const Tried tried = TriedOf(status);
  details.endpoint = tried.endpoint;
  details.attempts = tried.attempts;
  details.elapsed = absl::ToChronoMilliseconds(tried.elapsed);
  details.hint = HintFor(code, 0);
  return Status(code, std::move(details));
}

std::string HintFor(Code code, uint32_t reason) {
  switch (static_cast<Reason>(reason)) {
    case Reason::kSessionExpired:
    case Reason::kSessionFenced:
      return "this session is over: connect again";
    case Reason::kNotAMember:
      return "this worker left the job or was silent for longer than its "
             "lease: join again";
    case Reason::kUnknownTable:
      return "the table does not exist any more: create it or open another";
    case Reason::kNonFinite:
      return "look for a NaN, an infinity or a value too large for the table's "
             "storage; to leave out such gradients, run `paramo table alter "
             "TABLE --non-finite skip`";
    case Reason::kRows:
      return "drop a table, give the servers more memory, or use more "
             "servers";
    case Reason::kStore:
      return "a row cannot be read from its server's disk: check that disk, "
             "and start any server that is down, which may have an intact "
             "replica; `paramo doctor` says what else to do";
    default:
      break;
  }
  switch (code) {
    case Code::kInvalidArgument:
    case Code::kOutOfRange:
      return "mend the arguments; sending the same again fails again";
    case Code::kNotFound:
      return "look at `paramo table list` and `paramo job list` for names";
    case Code::kAlreadyExists:
      return "open it as it is, or choose another name";
    case Code::kDeadlineExceeded:
      return "look at `paramo status` for servers that are down and jobs that "
             "wait for workers; a longer deadline helps only with a slow one";
    case Code::kUnavailable:
      return "check the address and that the coordinator and the servers run "
             "(`paramo status`); then try again";
    case Code::kResourceExhausted:
      return "free or raise what the message names, or send less at a time";
    case Code::kFailedPrecondition:
      return "correct the cause above, and try again";
    case Code::kDataLoss:
      return "data was damaged or lost: look at the server's log before going "
             "on";
    case Code::kPermissionDenied:
      return "docs/operate/security.md explains who may do what";
    case Code::kUnauthenticated:
      return "put a valid certificate in the TLS directory";
    case Code::kCancelled:
      return "the call was given up by this process";
    default:
      return "this should not happen: look at the server's log";
  }
}

}  // namespace paramo::client
