// Core: what happens to pending calls when their future or their Cluster is
// destroyed (docs/train/cpp.md).
#include <algorithm>
#include <utility>

#include "absl/time/clock.h"
#include "client/core/announcer.h"
#include "client/core/control/outage_wait.h"
#include "client/core/control/reach_reporter.h"
#include "client/core/control/session_keeper.h"
#include "client/core/core.h"
#include "client/core/lifetime/call_arrays.h"
#include "client/core/lifetime/caller.h"
#include "client/core/lifetime/client_log.h"
#include "common/base/limits.h"
#include "common/transport/client/data_client.h"

namespace paramo::client {
namespace {

// The waits here are rare and short, so they poll, and calls signal nothing.
constexpr absl::Duration kClosePoll = absl::Microseconds(200);

// A transfer thread may not yet have written a parcel that is in flight.
bool HasUnsentParcel(const Call& call) {
  if (call.bytes >= kLargeCallBytes || call.is_transferred) return true;
  return std::ranges::any_of(call.progress, [](const Progress& progress) {
    return progress.state != ParcelState::kInFlight &&
           progress.state != ParcelState::kAnswering &&
           progress.state != ParcelState::kSettled;
  });
}

bool BorrowsOutputs(const Call& call) {
  return std::ranges::any_of(call.parts, [](const Part& part) {
    return part.is_pull && part.rows_owner == nullptr;
  });
}

}  // namespace

Status Core::CheckOpen() const {
  if (IsForked()) return ForkError();
  return is_closing_ ? ClosedError() : Status();
}

bool Core::IsInherited() const { return IsForked(); }

Status Core::CheckMayWait() const {
  Status refusal = CheckMayBlock();
  if (refusal.ok()) return refusal;
  ErrorDetails details = refusal.details();
  details.hint += "; a push that has started continues, so do not repeat it";
  return {refusal.code(), std::move(details)};
}

void Core::RunCallback(const std::function<void()>& run) const {
  const CallbackScope scope;
  run();
}

void Core::Log(const std::string& line) const { log_->Write(line); }

void Core::ReportUnreadPush(const Status& failure) {
  log_->NoteUnreadPush(failure);
}

// Local arrays are usually destroyed before the Cluster, so Close cannot read
// those of a dropped push. A push that is still queued therefore gets a copy.
void Core::OnDrop(uint64_t number, Half half, bool frees_arrays) {
  const UseCount::Use use(callers_);
  Step([&](absl::Duration now, Effects& effects) {
    mu_.AssertHeld();
    const std::shared_ptr<Call> call = delivery_.Find(number);
    if (call == nullptr) return;
    if (!call->is_push) {
      if (frees_arrays && AwaitIdle(*call)) {
        delivery_.Cancel(call, absl::CancelledError("its future is gone"), now,
                         effects);
      }
      return;
    }
    call->is_dropped = true;
    call->are_rows_dropped |= half == Half::kAll;
    const size_t bytes = BorrowedInputBytes(*call);
    const bool copies = bytes > 0 &&
                        copied_bytes_ + bytes <= kDroppedCopyBytesMax &&
                        !IsInCallback() && HasUnsentParcel(*call);
    if (!(frees_arrays || copies) || !AwaitIdle(*call)) return;
    CopyBorrowedInputs(*call);
    call->copied_bytes += bytes;
    copied_bytes_ += bytes;
    if (frees_arrays && half == Half::kAll) DiscardOutputs(*call);
  });
  if (!frees_arrays || IsInCallback()) return;
  // A refused push reads its gradients once more if they were compressed.
  MutexLock lock(mu_);
  while (reporting_.contains(number)) reported_.WaitFor(mu_, kClosePoll);
}

bool Core::AwaitIdle(const Call& call) {
  while (call.busy > 0) reported_.WaitFor(mu_, kClosePoll);
  return call.open > 0;
}

bool Core::HasCallback(const Call& push) {
  const auto* promise = std::get_if<Promise<Result<PushAck>>>(&push.promise);
  if (promise == nullptr) return false;
  const std::lock_guard<std::mutex> lock(promise->state_->mu);
  return promise->state_->callback != nullptr;
}

// Cancels the pulls at once, and the pushes that outlast the close timeout.
void Core::FinishPushes() {
  Step([&](absl::Duration now, Effects& effects) {
    mu_.AssertHeld();
    const std::vector<std::shared_ptr<Call>> calls = delivery_.ListCalls();
    // After then(), no future shows that the borrowed arrays still exist.
    for (const std::shared_ptr<Call>& call : calls) {
      call->is_dropped |= !options_.callbacks_keep_arrays && HasCallback(*call);
    }
    for (const std::shared_ptr<Call>& call : calls) {
      if (call->are_rows_dropped && AwaitIdle(*call)) DiscardOutputs(*call);
    }
    for (const std::shared_ptr<Call>& call : calls) {
      if (call->is_push && !(call->is_dropped && BorrowsOutputs(*call)))
        continue;
      delivery_.Cancel(
          call, absl::CancelledError("the cluster handle is being destroyed"),
          now, effects);
    }
  });
  Step([&](absl::Duration start, Effects& effects) {
    mu_.AssertHeld();
    const absl::Duration until =
        start + absl::FromChrono(options_.close_timeout);
    while (unfinished_ > 0 && clock_.Now() < until) {
      reported_.WaitFor(mu_, std::min(until - clock_.Now(), absl::Hours(1)));
    }
    // Under the same lock, so that no further push is sent and then cancelled.
    delivery_.Shutdown(effects);
  });
}

// During Close, cancels a request whose arrays may have been destroyed.
bool Core::CancelIfUnsafe(const Outgoing& out) {
  {
    MutexLock lock(mu_);
    if (!out.call->is_dropped || BorrowedInputBytes(*out.call) == 0)
      return false;
  }
  const absl::Status why = absl::CancelledError(
      "the Cluster was destroyed while the push still borrowed its arrays; "
      "call Flush first, or move the arrays into the push");
  Step([&](absl::Duration now, Effects& effects) {
    mu_.AssertHeld();
    delivery_.Cancel(out.call, why, now, effects);
    delivery_.OnFailure(out.flight, why, /*never_sent=*/true, now, effects);
  });
  return true;
}

// The order keeps every thread from finding something destroyed: the calls end,
// then the threads that send, and then the channels and their executor.
void Core::Close() {
  {
    MutexLock lock(session_mu_);  // no session is opened after this
    is_closing_ = true;
  }
  FinishPushes();
  session_keeper_->Stop();
  reach_->Stop();
  view_->Stop();
  {
    MutexLock lock(mu_);
    stopping_ = true;
    timer_wake_.NotifyAll();
  }
  timer_.join();
  const auto session = OpenedSession();
  bool settled = false;
  {
    MutexLock lock(mu_);
    while (unfinished_ > 0) reported_.WaitFor(mu_, kClosePoll);
    if (session != nullptr) {
      settled = session->IsSettled();
      // These refer to tables, which would keep this object alive.
      session->End(absl::CancelledError("the session is closed"));
      session->step().reset();
    }
  }
  callers_.Close();
  while (!callers_.is_idle()) absl::SleepFor(kClosePoll);
  std::map<std::string, Lanes, std::less<>> channels;
  {
    MutexLock lock(channels_mu_);
    channels.swap(channels_);
  }
  for (auto& entry : channels) {
    entry.second.small->Close();
    entry.second.bulk->Close();
    for (auto& [connection, channel] : entry.second.transfer) channel->Close();
  }
  // A snapshot warns of a half-applied push only while shards keep the
  // session's responses.
  if (settled) control_->CloseSession(session->id());
  channels.clear();
  std::unique_ptr<ClientExecutor> transfers;
  {
    // A last response may have opened another one.
    MutexLock lock(channels_mu_);
    channels.swap(channels_);
    transfers.swap(transfers_);
  }
  channels.clear();
  transfers.reset();
  announcer_.reset();
  executor_.reset();
  control_->outage_wait()->Set(absl::ZeroDuration(), {});
  control_->Close();
  log_->Close();
}

}  // namespace paramo::client
