#include "client/core/lifetime/caller.h"

#include <pthread.h>

#include <atomic>
#include <thread>
#include <utility>

namespace paramo::client {
namespace {

// Relaxed: it is set while the child has only one thread.
std::atomic<bool> process_is_forked = false;
thread_local bool thread_is_in_callback = false;
thread_local int thread_uses = 0;

}  // namespace

UseCount::Use::Use(UseCount& count) {
  ++thread_uses;
  if (IsForked() || count.is_closed()) return;
  ++count.uses_;
  if (count.is_closed()) {
    --count.uses_;
  } else {
    count_ = &count;
  }
}

UseCount::Use::~Use() {
  if (count_ != nullptr) --count_->uses_;
  --thread_uses;
}

void WatchForForks() {
  [[maybe_unused]] static const int registered = pthread_atfork(
      nullptr, nullptr,
      [] { process_is_forked.store(true, std::memory_order_relaxed); });
}

bool IsForked() { return process_is_forked.load(std::memory_order_relaxed); }

CallbackScope::CallbackScope(bool is_inside)
    : was_inside_(std::exchange(thread_is_in_callback, is_inside)) {}

CallbackScope::~CallbackScope() { thread_is_in_callback = was_inside_; }

bool IsInCallback() { return thread_is_in_callback; }

Status ForkError() {
  return {Code::kFailedPrecondition,
          "this process was forked after its parent had connected, and a fork "
          "lacks the client's threads",
          "fork before the first Connect, or call exec in the child"};
}

Status ClosedError() {
  return {Code::kFailedPrecondition,
          "the Cluster of this table or job has been destroyed",
          "keep the Cluster for as long as its tables and jobs are used"};
}

Status CheckMayBlock() {
  if (IsForked()) return ForkError();
  if (!IsInCallback()) return {};
  return {Code::kFailedPrecondition,
          "a blocking call was made in a future's callback, whose thread has "
          "to receive the responses",
          "use an asynchronous call with then(), or pass the work to another "
          "thread"};
}

absl::Status CheckMayRequest(const UseCount::Use& use) {
  Status refusal = CheckMayBlock();
  if (refusal.ok() && use.is_open()) return absl::OkStatus();
  if (refusal.ok()) refusal = ClosedError();
  return absl::FailedPreconditionError(refusal.message() + "; " +
                                       refusal.hint());
}

Status NotApplied(const Status& refusal) {
  ErrorDetails details = refusal.details();
  details.applied = Applied::kNo;
  return {refusal.code(), std::move(details)};
}

void RunTeardown(std::function<void()> teardown) {
  if (IsForked() || (thread_uses > 0 && !IsInCallback())) {
    new std::function<void()>(std::move(teardown));
  } else if (IsInCallback()) {
    std::thread(std::move(teardown)).detach();
  } else {
    teardown();
  }
}

}  // namespace paramo::client
