#include "common/transport/server/broadcast.h"

#include <utility>

#include "common/base/limits.h"

namespace paramo {

void Broadcast::Publish(uint64_t version, std::string message) {
  auto bytes = std::make_shared<const std::string>(std::move(message));
  Followers idle;
  {
    MutexLock lock(mu_);
    message_ = std::move(bytes);
    version_ = version;
    closed_ = absl::OkStatus();
    idle.swap(idle_);
  }
  for (const auto& follower : idle) Next(follower);
}

void Broadcast::Close(const absl::Status& why) {
  Followers idle;
  {
    MutexLock lock(mu_);
    message_ = nullptr;
    closed_ = why;
    idle.swap(idle_);
  }
  for (const auto& follower : idle) Next(follower);
}

void Broadcast::Follow(std::shared_ptr<SideCall> call, uint64_t after,
                       bool once, Delta delta) {
  auto follower =
      std::make_shared<Follower>(Follower{call, after, once, std::move(delta)});
  {
    MutexLock lock(mu_);
    if (count_ < kStateWatchersMax) {
      ++count_;
    } else {
      follower = nullptr;
    }
  }
  if (follower == nullptr) {
    return call->Finish(absl::ResourceExhaustedError(
        "too many watchers here; ask another server"));
  }
  call->WhenOver([this, follower] {
    MutexLock lock(mu_);
    follower->over = true;
    idle_.erase(follower);
    --count_;
  });
  Next(follower);
}

void Broadcast::Next(const std::shared_ptr<Follower>& follower) {
  SideCall::Bytes message;
  absl::Status closed;
  {
    MutexLock lock(mu_);
    if (follower->over) return;
    if (closed_.ok() &&
        (message_ == nullptr || version_ <= follower->version)) {
      idle_.insert(follower);
      return;
    }
    closed = closed_;
    message = message_;
    if (std::exchange(follower->has_base, true) && follower->delta &&
        closed.ok()) {
      if (auto delta = follower->delta(follower->version, version_)) {
        message = std::move(delta);
      }
    }
    follower->version = version_;
  }
  // Outside the lock: either may call back at once.
  if (!closed.ok()) {
    follower->call->Finish(closed);
  } else if (follower->once) {
    follower->call->Finish(absl::OkStatus(), message);
  } else {
    follower->call->Send(message, [this, follower](bool ok) {
      if (ok) Next(follower);
    });
  }
}

}  // namespace paramo
