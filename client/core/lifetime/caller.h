// Where a call comes from: a forked process, a callback, or a signal handler
// that has interrupted another call. These are properties of the process and
// the thread, and so they are static state.
#pragma once

#include <functional>

#include "absl/status/status.h"
#include "client/core/lifetime/use_count.h"
#include "paramo/status.h"

namespace paramo::client {

// Makes IsForked true in every child that is forked from now on.
void WatchForForks();
bool IsForked();

// Sets whether this thread runs a callback, until the scope ends.
class CallbackScope {
 public:
  explicit CallbackScope(bool is_inside = true);
  ~CallbackScope();
  CallbackScope(const CallbackScope&) = delete;
  CallbackScope& operator=(const CallbackScope&) = delete;

 private:
  const bool was_inside_;
};
bool IsInCallback();

Status ForkError();
Status ClosedError();
// Fails after a fork and in a callback.
Status CheckMayBlock();
// The same, and also fails if `use` came after the close.
absl::Status CheckMayRequest(const UseCount::Use& use);

// Returns the failure of a push that was never sent.
Status NotApplied(const Status& refusal);

// Returns start().get(), unless this thread must not block.
template <typename Start>
auto RunBlocking(Start start) -> decltype(start().get()) {
  const Status refusal = CheckMayBlock();
  if (!refusal.ok()) return NotApplied(refusal);
  return start().get();
}

// Runs the blocking part of a destructor. From a callback, it runs on a thread
// of its own. After a fork, or if exit() in a signal handler has interrupted a
// call, it would wait forever, so it is leaked with what it has captured.
void RunTeardown(std::function<void()> teardown);

}  // namespace paramo::client
