#include "common/serving/replica_call.h"

#include <google/protobuf/message_lite.h>
#include <grpcpp/channel.h>
#include <grpcpp/generic/generic_stub.h>
#include <grpcpp/impl/codegen/proto_utils.h>

#include <algorithm>
#include <bit>
#include <cstdint>
#include <list>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/serving/overload.h"
#include "common/transport/grpc_time.h"
#include "common/transport/grpc_tls.h"
#include "common/transport/settings.h"

namespace paramo::serving {
namespace {

using google::protobuf::MessageLite;

constexpr absl::Duration kBackoffMin = absl::Milliseconds(2);
constexpr absl::Duration kBackoffMax = absl::Milliseconds(50);
constexpr absl::Duration kCancelPollPeriod = absl::Milliseconds(100);

// A server that stops or dies in a call causes any of the first four.
bool IsTransient(const absl::Status& status) {
  return absl::IsUnavailable(status) || absl::IsCancelled(status) ||
         absl::IsUnknown(status) || absl::IsInternal(status) ||
         (absl::IsResourceExhausted(status) && !IsOverloaded(status));
}

// A process that refuses a short deadline may still accept a longer one.
uint64_t TimeoutClass(absl::Duration timeout) {
  const int64_t ms = std::max<int64_t>(absl::ToInt64Milliseconds(timeout), 0);
  return std::bit_width(static_cast<uint64_t>(ms)) / 2;
}

// What the calls of one CallReplicas share.
struct CallGroup {
  std::string path;
  const CallPolicy& policy;
  SteadyClock clock = {};
  absl::Duration deadline = clock.Now() + policy.timeout;
  grpc::CompletionQueue queue{};
};

// The attempts of one call. A round tries each replica once.
class Failover {
 public:
  struct Attempt {
    Failover* owner = nullptr;
    size_t replica = 0;
    absl::Duration started_at;
    std::shared_ptr<grpc::Channel> channel;
    grpc::ClientContext context;
    std::unique_ptr<grpc::ClientAsyncResponseReader<grpc::ByteBuffer>> reader;
    grpc::ByteBuffer reply;
    grpc::Status status;
  };

  Failover(CallGroup& group, ReplicaCall& call)
      : group_(group),
        call_(call),
        // The size of a request stands for its number of keys or queries.
        kind_(absl::StrCat(group.path,
                           std::bit_width(call.request->ByteSizeLong()))),
        class_(absl::StrCat(kind_, "/", TimeoutClass(group.policy.timeout))),
        order_(call.replicas->ChooseOrder()),
        hedge_after_(call.replicas->SlowAfter(kind_)) {}

  bool settled() const { return done_ && attempts_.empty(); }

  CallThrottle::Verdict Offer() {
    return call_.replicas->Offer(class_, group_.policy.timeout);
  }

  void BeginFlight() {
    flight_ = call_.replicas->BeginFlight(class_, group_.policy.timeout);
  }

  // Starts an attempt if one is due. Returns when to call it again.
  absl::Duration Advance(absl::Duration now) {
    if (!done_ && now >= group_.deadline) Finish(TimeoutError());
    if (done_) return absl::InfiniteDuration();
    if (now >= due_) {
      if (next_ == order_.size() && MayRepeat()) next_ = 0;
      while (next_ < order_.size() && IsWaitingFor(order_[next_])) ++next_;
      if (!replaces_attempt_) hedge_after_ *= 2;
      if (next_ < order_.size() && MayStart(now)) Start(order_[next_++], now);
      replaces_attempt_ = false;
      due_ = now + std::min(hedge_after_, group_.policy.timeout / 4);
    }
    return std::min(due_, group_.deadline);
  }

  void Complete(Attempt& attempt) {
    if (!done_ && attempt.status.ok()) {
      attempt.status = grpc::SerializationTraits<MessageLite>::Deserialize(
          &attempt.reply, call_.reply);
    }
    if (!done_ && attempt.status.ok()) ReportLatencies(attempt);
    const absl::Status status = done_ ? absl::OkStatus() : Diagnose(attempt);
    attempts_.remove_if([&](const Attempt& one) { return &one == &attempt; });
    if (done_) return;
    if (status.ok() || absl::IsInvalidArgument(status) ||
        absl::IsOutOfRange(status)) {
      return Finish(status);
    }
    ContinueAfter(status);
  }

  void Finish(const absl::Status& status) {
    if (done_) return;
    done_ = true;
    call_.status = status;
    call_.replicas->ReportResult(class_, status);
    EndFlight(status);
    for (Attempt& attempt : attempts_) attempt.context.TryCancel();
  }

 private:
  void EndFlight(const absl::Status& status) {
    if (!flight_.has_value()) return;
    auto outcome = FlightLimit::Outcome::kOther;
    if (status.ok()) outcome = FlightLimit::Outcome::kAnswered;
    if (absl::IsDeadlineExceeded(status)) {
      outcome = FlightLimit::Outcome::kTimedOut;
    }
    call_.replicas->EndFlight(class_, *flight_, outcome);
    flight_.reset();
  }

  bool MayStart(absl::Duration now) const {
    return replaces_attempt_ || attempts_.empty() ||
           now - attempts_.back().started_at >= group_.policy.timeout / 4 ||
           call_.replicas->TryHedge();
  }

  void Start(size_t replica, absl::Duration now) {
    Attempt& attempt = attempts_.emplace_back();
    attempt.started_at = now;
    attempt.owner = this;
    attempt.replica = replica;
    attempt.channel = call_.replicas->ChannelTo(replica);
    attempt.context.set_deadline(
        GrpcDeadline(group_.deadline - group_.clock.Now()));
    attempt.reader = grpc::TemplatedGenericStub<MessageLite, grpc::ByteBuffer>(
                         attempt.channel)
                         .PrepareUnaryCall(&attempt.context, group_.path,
                                           *call_.request, &group_.queue);
    attempt.reader->StartCall();
    attempt.reader->Finish(&attempt.reply, &attempt.status, &attempt);
  }

  void ReportLatencies(const Attempt& winner) {
    const absl::Duration now = group_.clock.Now();
    ReplicaSet& replicas = *call_.replicas;
    replicas.ReportReply(winner.replica, kind_, now - winner.started_at);
    for (const Attempt& slower : attempts_) {
      if (&slower == &winner) break;
      replicas.ReportOvertaken(slower.replica, kind_, now - slower.started_at);
    }
  }

  // Returns the attempt's status, and tells the set about a faulty replica.
  absl::Status Diagnose(const Attempt& attempt) {
    absl::Status status(
        static_cast<absl::StatusCode>(attempt.status.error_code()),
        attempt.status.error_message());
    if (!IsTransient(status) && !absl::IsUnauthenticated(status)) return status;
    ReplicaSet& replicas = *call_.replicas;
    replicas.ReportFailure(attempt.replica);
    if (absl::IsUnauthenticated(status) ||
        attempt.channel->GetState(false) != GRPC_CHANNEL_READY) {
      replicas.Disconnect(attempt.replica, attempt.channel.get());
    }
    if (IsTransient(status) && !absl::IsResourceExhausted(status)) {
      status = absl::UnavailableError(status.message());
    }
    return Annotate(ExplainHandshake(status, replicas.tls()),
                    "replica " + replicas.addresses()[attempt.replica]);
  }

  // Even a lasting error lets the round finish: another replica may still hold
  // a version that this one cannot load.
  void ContinueAfter(const absl::Status& status) {
    if (absl::IsDeadlineExceeded(status)) return Finish(TimeoutError());
    // A call that waits for a version or a restart is in no queue.
    if (!IsOverloaded(status)) EndFlight(status);
    if (error_.ok() || IsTransient(error_)) error_ = status;
    due_ = group_.clock.Now();
    replaces_attempt_ = true;
    if (next_ < order_.size()) return;
    if (!MayRepeat() && attempts_.empty()) return Finish(error_);
    due_ += backoff_;
    backoff_ = std::min(2 * backoff_, kBackoffMax);
  }

  bool MayRepeat() const {
    return (group_.policy.repeats || !attempts_.empty()) &&
           (error_.ok() || IsTransient(error_));
  }

  bool IsWaitingFor(size_t replica) const {
    return std::ranges::any_of(
        attempts_, [&](const Attempt& one) { return one.replica == replica; });
  }

  absl::Status TimeoutError() const {
    if (!error_.ok()) return error_;
    return absl::DeadlineExceededError(absl::StrCat(
        "no reply from ", absl::StrJoin(call_.replicas->addresses(), ", "),
        " within ", absl::FormatDuration(group_.policy.timeout)));
  }

  CallGroup& group_;
  ReplicaCall& call_;
  const std::string kind_;
  const std::string class_;  // for throttling
  const std::vector<size_t> order_;
  absl::Duration hedge_after_;
  bool replaces_attempt_ = true;  // the next attempt is not a hedge
  size_t next_ = 0;               // in order_
  std::list<Attempt> attempts_;   // in progress, oldest first
  absl::Duration due_ = -absl::InfiniteDuration();
  absl::Duration backoff_ = kBackoffMin;
  absl::Status error_;
  std::optional<FlightLimit::Flight> flight_;
  bool done_ = false;
};

// Decides once for all calls, because a request needs the replies of all.
absl::Status ThrottleCalls(std::list<Failover>& failovers) {
  CallThrottle::Verdict strictest;
  for (Failover& one : failovers) {
    CallThrottle::Verdict verdict = one.Offer();
    if (verdict.share < strictest.share) strictest = std::move(verdict);
  }
  constexpr uint64_t kSteps = uint64_t{1} << 24;
  const bool sends =
      strictest.share == 1 ||
      static_cast<double>(MakeRandomId() % kSteps) < strictest.share * kSteps;
  return sends ? absl::OkStatus() : strictest.refusal;
}

}  // namespace

absl::Status CallReplicas(const char* method, std::span<ReplicaCall> calls,
                          const CallPolicy& policy) {
  if (calls.empty()) return absl::OkStatus();
  KeepGrpcInitialised();
  CallGroup group = {absl::StrCat("/paramo.v1.Serving/", method), policy};
  std::list<Failover> failovers;
  for (ReplicaCall& call : calls) failovers.emplace_back(group, call);
  if (absl::Status refusal = ThrottleCalls(failovers); !refusal.ok()) {
    for (ReplicaCall& call : calls) call.status = refusal;
    return refusal;
  }
  for (Failover& one : failovers) one.BeginFlight();
  void* tag = nullptr;
  bool ok = false;
  for (;;) {
    const absl::Duration now = group.clock.Now();
    absl::Duration wake = now + kCancelPollPeriod;
    for (Failover& one : failovers) wake = std::min(wake, one.Advance(now));
    if (std::ranges::all_of(failovers, &Failover::settled)) break;
    if (group.queue.AsyncNext(&tag, &ok, GrpcDeadline(wake - now)) ==
        grpc::CompletionQueue::GOT_EVENT) {
      auto* attempt = static_cast<Failover::Attempt*>(tag);
      attempt->owner->Complete(*attempt);
    } else if (policy.cancelled && policy.cancelled()) {
      for (Failover& one : failovers) {
        one.Finish(absl::CancelledError("the call was cancelled"));
      }
    }
  }
  group.queue.Shutdown();
  while (group.queue.Next(&tag, &ok)) continue;
  for (const ReplicaCall& call : calls) PARAMO_RETURN_IF_ERROR(call.status);
  return absl::OkStatus();
}

}  // namespace paramo::serving
