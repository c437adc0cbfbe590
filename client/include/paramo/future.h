// The answer of an asynchronous call: small, movable, with one callback.
#pragma once

#include <atomic>
#include <chrono>
#include <condition_variable>
#include <exception>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <type_traits>
#include <utility>

#include "paramo/status.h"

namespace paramo {

namespace client {
class Core;
}  // namespace client

inline namespace sdk {

template <typename T>
class Promise;

// Where answers arrive. A thread that waits for one reads there itself, so that
// no other thread has to wake it.
class Arrivals {
 public:
  // Returns true when `ready` does, or false after `timeout`.
  virtual bool ReadUntil(const std::function<bool()>& ready,
                         std::chrono::milliseconds timeout) = 0;
  // An answer is there that somebody may wait for.
  virtual void Announce() = 0;

 protected:
  ~Arrivals() = default;
};

namespace internal {

// What a future needs from the connection that makes its call.
class CallOwner {
 public:
  // Whether this process is a fork of the one that connected.
  virtual bool IsInherited() const = 0;
  // Fails if this thread must not wait for a call.
  virtual Status CheckMayWait() const = 0;
  // Runs a future's callback, during which CheckMayWait fails.
  virtual void RunCallback(const std::function<void()>& run) const = 0;
  virtual void ReportUnreadPush(const Status& failure) = 0;

 protected:
  ~CallOwner() = default;
};

}  // namespace internal

// Becomes ready exactly once, at the latest at the call's deadline. Dropping
// it does not cancel the call, which goes on using its borrowed arrays. Only
// a push that is still queued copies them then, so that a close can send it.
//
// If an exception destroys the future, the call stops using those arrays: a
// pull is cancelled, and a push continues with a copy. So declare the arrays
// before the future. A failed push whose result is never read is logged.
//
// Threads: a Future belongs to one thread at a time; it becomes ready on any.
template <typename T>
class PARAMO_NODISCARD Future {
 public:
  Future() = default;
  Future(const Future& other) : Future(other.state_) {}
  Future(Future&& other) noexcept = default;
  Future& operator=(Future other) noexcept {
    state_.swap(other.state_);
    return *this;
  }
  ~Future() {
    if (state_ != nullptr && --state_->futures == 0) {
      Drop(std::uncaught_exceptions() > state_->exceptions);
    }
  }

  bool valid() const { return state_ != nullptr; }

  bool ready() const {
    if (IsInherited()) return true;
    std::lock_guard<std::mutex> lock(state_->mu);
    return state_->value.has_value() || state_->taken;
  }

  // False when `timeout` passed first.
  bool wait_for(std::chrono::milliseconds timeout) const {
    if (IsInherited()) return true;
    if (state_->arrivals != nullptr && !ready()) {
      return state_->arrivals->ReadUntil([this] { return ready(); }, timeout);
    }
    std::unique_lock<std::mutex> lock(state_->mu);
    return state_->cv.wait_for(lock, timeout,
                               [&] { return state_->value.has_value(); });
  }

  // Waits, then moves the answer out. Once only, and not after then().
  // Errors: FAILED_PRECONDITION  the answer was already taken, the process was
  //                              forked, or the call would wait in a callback
  T get() {
    if constexpr (kCanFail) {
      if (IsEmpty()) {
        return Status(Code::kFailedPrecondition,
                      "this future is empty, or its result was already taken");
      }
      Status refusal = state_->owner ? state_->owner->CheckMayWait() : Status();
      if (!refusal.ok() && (IsInherited() || !ready())) {
        Drop(/*frees_arrays=*/true);
        state_.reset();
        return refusal;
      }
    }
    return WaitAndTake();
  }

  // Calls `callback` with the answer: at once if it is there, else on the
  // thread that brings it, which may be one that waits for another answer. It
  // must be short; blocking calls of the SDK fail in it. An
  // exception that leaves it ends the process (std::terminate): nobody there
  // could handle it. Takes the place of get().
  void then(std::function<void(T)> callback) {
    if (IsInherited()) return callback(get());
    std::shared_ptr<State> state = std::move(state_);
    {
      std::lock_guard<std::mutex> lock(state->mu);
      if (!state->value.has_value()) {
        state->callback = std::move(callback);
        return;
      }
      state->taken = true;
    }
    state->Run(callback, *state->value);
  }

 private:
  friend class Promise<T>;
  friend class client::Core;

  // Whether T is a Status or a Result.
  template <typename U>
  static std::true_type IsOutcome(const Result<U>*);
  static std::is_same<T, Status> IsOutcome(const void*);
  static constexpr bool kCanFail =
      decltype(IsOutcome(static_cast<T*>(nullptr)))::value;

  struct State {
    ~State() {
      if constexpr (kCanFail && !std::is_same_v<T, Status>) {
        if (is_push && !taken && value.has_value() && !value->ok()) {
          owner->ReportUnreadPush(value->status());
        }
      }
    }

    void Run(std::function<void(T)>& function, T& result) const noexcept {
      const auto run = [&] { function(std::move(result)); };
      owner != nullptr ? owner->RunCallback(run) : run();
    }

    mutable std::mutex mu;
    std::condition_variable cv;
    std::optional<T> value;
    std::function<void(T)> callback;
    bool taken = false;
    Arrivals* arrivals = nullptr;  // null: `cv` tells who waits
    // Copies that were not dropped. One that was read still counts.
    std::atomic<int> futures = 0;

    // Only for the SDK's calls, and fixed before the caller gets the future.
    std::shared_ptr<internal::CallOwner> owner;  // shared with the Cluster
    std::function<void(bool frees_arrays)> on_drop;
    int exceptions = 0;  // in flight when the call began
    bool is_push = false;
  };
  explicit Future(std::shared_ptr<State> state) : state_(std::move(state)) {
    if (state_ != nullptr) ++state_->futures;
  }

  // Has one return statement, so that the value is constructed in place.
  T WaitAndTake() {
    while (!wait_for(std::chrono::hours(1))) continue;
    std::unique_lock<std::mutex> lock(state_->mu);
    T value = *std::move(state_->value);
    state_->value.reset();
    state_->taken = true;
    lock.unlock();
    state_.reset();
    return value;
  }

  bool IsInherited() const {
    return state_->owner != nullptr && state_->owner->IsInherited();
  }
  bool IsEmpty() const {
    if (state_ == nullptr) return true;
    if (IsInherited()) return false;
    std::lock_guard<std::mutex> lock(state_->mu);
    return state_->taken || state_->callback != nullptr;
  }
  void Drop(bool frees_arrays) {
    if (state_->on_drop && !ready()) state_->on_drop(frees_arrays);
  }

  std::shared_ptr<State> state_;  // shared with the Promise
};

// The other end: whoever works on the answer.
template <typename T>
class Promise {
 public:
  // `arrivals`, if any, lives until the answer is set.
  explicit Promise(Arrivals* arrivals = nullptr)
      : state_(std::make_shared<typename Future<T>::State>()) {
    state_->arrivals = arrivals;
  }

  Future<T> future() const { return Future<T>(state_); }

  // Once.
  void Set(T value) {
    std::function<void(T)> callback;
    {
      std::lock_guard<std::mutex> lock(state_->mu);
      if (state_->callback) {
        callback = std::move(state_->callback);
        state_->taken = true;
      } else {
        state_->value.emplace(std::move(value));
        state_->cv.notify_all();
      }
    }
    if (callback) {
      state_->Run(callback, value);
    } else if (state_->arrivals != nullptr) {
      state_->arrivals->Announce();
    }
  }

 private:
  friend class client::Core;

  std::shared_ptr<typename Future<T>::State> state_;
};

}  // namespace sdk
}  // namespace paramo
