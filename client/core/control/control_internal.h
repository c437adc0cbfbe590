// How Control finds the leading coordinator and retries a call.
#pragma once

#include <grpcpp/grpcpp.h>

#include <algorithm>
#include <type_traits>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/core/control/control.h"
#include "client/core/control/outage_wait.h"
#include "client/core/control/tried.h"
#include "client/core/lifetime/caller.h"
#include "common/base/status.h"
#include "common/clock/deadline.h"
#include "common/clock/reminder.h"
#include "common/transport/grpc_time.h"
#include "common/transport/not_leading.h"
#include "common/transport/resolver.h"
#include "paramo/v1/admin.grpc.pb.h"
#include "paramo/v1/control.grpc.pb.h"
#include "paramo/v1/rendezvous.grpc.pb.h"
#include "paramo/v1/snapshot.grpc.pb.h"

namespace paramo::client {

// Between rounds over all addresses when none answers.
inline constexpr absl::Duration kAskPauseFirst = absl::Milliseconds(20);
inline constexpr absl::Duration kAskPauseMax = absl::Milliseconds(500);

// With several addresses: for one to connect, and for one to answer. A change
// waits up to 2 s for the servers.
inline constexpr absl::Duration kConnectTime = absl::Seconds(1);
inline constexpr absl::Duration kAttemptTime = absl::Seconds(3);

inline absl::Status AtAddress(const std::string& address,
                              const absl::Status& status) {
  if (!absl::IsUnavailable(status)) return status;
  return absl::UnavailableError(absl::StrCat(address, ": ", status.message()));
}

inline absl::Status WithLead(absl::string_view lead,
                             const absl::Status& status) {
  return {status.code(), absl::StrCat(lead, ": ", status.message())};
}

inline absl::Status ToAbsl(const grpc::Status& status,
                           const std::string& address) {
  return AtAddress(
      address, absl::Status(static_cast<absl::StatusCode>(status.error_code()),
                            status.error_message()));
}

// Tries to connect; false at once when that fails.
inline bool IsConnected(grpc::Channel& channel, const Deadline& deadline) {
  while (true) {
    const grpc_connectivity_state state =
        channel.GetState(/*try_to_connect=*/true);
    if (state == GRPC_CHANNEL_READY) return true;
    if (state == GRPC_CHANNEL_TRANSIENT_FAILURE ||
        !channel.WaitForStateChange(state, GrpcDeadline(deadline.left()))) {
      return false;
    }
  }
}

// A paused coordinator holds its connection and says nothing: while others
// might lead, it is waited for only so long.
inline absl::Duration AttemptTime(size_t addresses, const Deadline& deadline,
                                  absl::Duration slack) {
  if (addresses == 1) return deadline.left();
  return std::min(deadline.left(), kAttemptTime + slack);
}

// Why `channel` did not connect, as UNAVAILABLE. gRPC gives the cause only as
// the error of a call, which fails at once on such a channel.
inline absl::Status ConnectError(ControlChannel& channel,
                                 const std::string& address) {
  const std::shared_ptr<grpc::Channel> current = channel.Get();
  std::string cause = "no answer";
  if (IsResolving(*current, address)) {
    cause = kNameNotResolved;
  } else if (current->GetState(/*try_to_connect=*/false) ==
             GRPC_CHANNEL_TRANSIENT_FAILURE) {
    grpc::ClientContext context;
    context.set_deadline(GrpcDeadline(kAskPauseFirst));
    v1::ListTablesReply unused;
    const grpc::Status status =
        v1::Coordinator::NewStub(current)->ListTables(&context, {}, &unused);
    if (!status.ok()) absl::StrAppend(&cause, ": ", status.error_message());
  }
  return channel.Report(AtAddress(address, absl::UnavailableError(cause)));
}

// Whether gRPC has made up this error, because no response came.
inline bool IsUnanswered(const grpc::Status& status, grpc::Channel& channel) {
  return status.error_message() == "Deadline Exceeded" ||
         channel.GetState(/*try_to_connect=*/false) != GRPC_CHANNEL_READY;
}

// Deduces the service's stub from one of its methods.
template <typename Stub, typename Signature>
Stub StubOf(Signature Stub::*);

template <typename Reply, typename Request, typename Method>
Answer<Reply> Control::Ask(Method method, const Request& request,
                           absl::Duration timeout, Repeat repeat) {
  const absl::Duration start = clock_.Now();
  Tried tried;
  while (true) {
    Answer<Reply> reply = AskInTurn<Reply>(
        method, request, Deadline(clock_, timeout), repeat, tried);
    if (reply.ok()) return reply;
    absl::Status status = reply.status();
    tried.elapsed = clock_.Now() - start;
    const bool was_away =
        std::exchange(tried.was_away, false) &&
        (absl::IsUnavailable(status) || absl::IsDeadlineExceeded(status));
    const bool is_outage = was_away && repeat == Repeat::kYes &&
                           outage_wait_ != nullptr && outage_wait_->is_set();
    if (is_outage && outage_wait_->Continue(tried.elapsed, status)) {
      // The caller may have passed what an earlier call has left of its time.
      timeout = std::max(timeout, kConnectTime);
      continue;
    }
    if (is_outage) {
      status = absl::Status(
          status.code(), absl::StrCat("the coordinator has not responded for ",
                                      absl::ToInt64Seconds(tried.elapsed),
                                      " s: ", status.message()));
    } else if (was_away && !tried.was_answered) {
      status = WithLead(kNoLeaderAnswered, status);
    }
    return WithTried(std::move(status), tried);
  }
}

template <typename Reply, typename Request, typename Method>
Answer<Reply> Control::AskInTurn(Method method, const Request& request,
                                 const Deadline& deadline, Repeat repeat,
                                 Tried& tried) {
  const UseCount::Use use(requests_);
  PARAMO_RETURN_IF_ERROR(CheckMayRequest(use));
  using Stub = decltype(StubOf(method));
  // One that waits for others, or that may not be sent twice, has all the time.
  const bool waits = std::is_same_v<Reply, v1::BarrierReply> ||
                     std::is_same_v<Reply, v1::JoinJobReply> ||
                     repeat == Repeat::kNo;
  // Such a call logs its wait between attempts, so none may take long.
  const bool is_patient = repeat == Repeat::kYes && outage_wait_ != nullptr &&
                          outage_wait_->is_set();
  const absl::Duration attempt_max =
      is_patient ? OutageWait::kLogEvery : absl::InfiniteDuration();
  const absl::Duration began = clock_.Now() - tried.elapsed;
  absl::Duration pause = kAskPauseFirst;
  LastCause errors;
  Reminder reminder(clock_);
  absl::Status explanation;
  ErrorsByAddress answers;  // of leaders
  while (true) {
    absl::Status last;
    size_t not_coordinators = 0;
    const size_t first = preferred_.load(std::memory_order_relaxed);
    for (size_t i = 0; i < addresses_.size(); ++i) {
      const size_t index = (first + i) % addresses_.size();
      const std::string& address = addresses_[index];
      tried.endpoint = address;
      ++tried.attempts;
      ControlChannel& channel = ChannelTo(address);
      // One that cannot be reached must not use up everybody's time, and has
      // certainly done nothing.
      if (addresses_.size() > 1 &&
          !IsConnected(*channel.Get(), deadline.Within(kConnectTime))) {
        last = errors.Explain(ConnectError(channel, address));
        tried.was_away = true;
        continue;
      }
      grpc::ClientContext context;
      context.set_deadline(GrpcDeadline(
          waits ? deadline.left()
                : std::min(AttemptTime(addresses_.size(), deadline, slack()),
                           attempt_max)));
      auto reply = std::make_unique<Reply>();
      const std::shared_ptr<grpc::Channel> used = channel.Get();
      Stub stub(used);
      const grpc::Status status =
          (stub.*method)(&context, request, reply.get());
      last = errors.Explain(channel.Report(ToAbsl(status, address)));
      // The coordinator explains a timeout shortly before the deadline. The
      // attempt that follows may have too little time for a response.
      if (absl::IsDeadlineExceeded(last) && deadline.left() <= kAskPauseMax) {
        explanation.Update(last);
        last = explanation;
      }
      if (status.ok()) {
        preferred_.store(index, std::memory_order_relaxed);
        return reply;
      }
      if (status.error_code() == grpc::StatusCode::UNIMPLEMENTED) {
        ++not_coordinators;
        continue;
      }
      const bool nothing_happened =
          context.GetServerTrailingMetadata().count(kNotLeadingKey) > 0;
      const bool is_away = nothing_happened || IsUnanswered(status, *used);
      tried.was_away |= is_away;
      tried.was_answered |= !is_away;
      if (!is_away) answers.Note(address, last);
      if (nothing_happened) continue;
      const bool silent =
          status.error_code() == grpc::StatusCode::DEADLINE_EXCEEDED &&
          !deadline.passed();
      if (status.error_code() != grpc::StatusCode::UNAVAILABLE && !silent) {
        return last;
      }
      if (repeat == Repeat::kNo) return last;
    }
    if (not_coordinators == addresses_.size()) {
      return absl::FailedPreconditionError(
          absl::StrCat("none of the addresses is a coordinator's (",
                       addresses_[0], addresses_.size() > 1 ? ", ..." : "",
                       "): add the coordinator's host:port to PARAMO_ADDRESS"));
    }
    if (is_patient && tried.was_away) {
      outage_wait_->Log(clock_.Now() - began, last);
    }
    if (!deadline.SleepBeforeRetry(pause)) return answers.AddTo(last);
    if (retry_log_ && reminder.TakeDue()) retry_log_(answers.AddTo(last));
    pause = std::min(pause * 2, kAskPauseMax);
  }
}

template <typename Reply, typename Request, typename Method>
Answer<Reply> Control::AskAdmin(const std::string& address, Method method,
                                const Request& request,
                                absl::Duration timeout) {
  const UseCount::Use use(requests_);
  PARAMO_RETURN_IF_ERROR(CheckMayRequest(use));
  grpc::ClientContext context;
  context.set_deadline(GrpcDeadline(timeout));
  auto reply = std::make_unique<Reply>();
  ControlChannel& channel = ChannelTo(address);
  decltype(StubOf(method)) stub(channel.Get());
  const grpc::Status status = (stub.*method)(&context, request, reply.get());
  if (!status.ok()) return channel.Report(ToAbsl(status, address));
  return reply;
}

template <typename Reply, typename Request, typename Method>
Answer<Reply> Control::AskWhile(const std::string& address, Method method,
                                const Request& request, absl::Duration timeout,
                                const KeepWaiting& keep_waiting) {
  const UseCount::Use use(requests_);
  PARAMO_RETURN_IF_ERROR(CheckMayRequest(use));
  constexpr absl::Duration kCheckPeriod = absl::Milliseconds(100);
  grpc::CompletionQueue queue;
  grpc::ClientContext context;
  context.set_deadline(GrpcDeadline(timeout));
  auto reply = std::make_unique<Reply>();
  ControlChannel& channel = ChannelTo(address);
  decltype(StubOf(method)) stub(channel.Get());
  grpc::Status status;
  const auto call = (stub.*method)(&context, request, &queue);
  call->Finish(reply.get(), &status, /*tag=*/&status);
  void* tag = nullptr;
  bool ok = false;
  while (queue.AsyncNext(&tag, &ok, GrpcDeadline(kCheckPeriod)) ==
         grpc::CompletionQueue::TIMEOUT) {
    if (keep_waiting && !keep_waiting()) context.TryCancel();
  }
  queue.Shutdown();
  queue.Next(&tag, &ok);  // completes the shutdown
  if (!status.ok()) return channel.Report(ToAbsl(status, address));
  return reply;
}

}  // namespace paramo::client
