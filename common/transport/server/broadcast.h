// Sends the newest version of one message to every follower.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <set>
#include <string>

#include "absl/status/status.h"
#include "common/base/mutex.h"
#include "common/transport/server/side_call.h"

namespace paramo {

// A follower is a call and holds no thread. A slow follower skips versions.
// There are at most kStateWatchersMax at once. The broadcast outlives the
// server that receives the calls. Threads: any.
class Broadcast {
 public:
  // Returns a shorter message for a follower that was sent `from`, or null.
  using Delta = std::function<SideCall::Bytes(uint64_t from, uint64_t to)>;

  // Sends `message` to every follower that has an older version.
  void Publish(uint64_t version, std::string message) ABSL_LOCKS_EXCLUDED(mu_);
  // Ends every call with `why`, and those to come, until the next Publish.
  void Close(const absl::Status& why) ABSL_LOCKS_EXCLUDED(mu_);

  // Sends the versions that are newer than `after`: one if `once`, and
  // otherwise until the client ends the call.
  // Errors: RESOURCE_EXHAUSTED  there are too many followers
  void Follow(std::shared_ptr<SideCall> call, uint64_t after, bool once,
              Delta delta = nullptr) ABSL_LOCKS_EXCLUDED(mu_);

 private:
  // A follower waits in idle_, has a message in flight, or has ended.
  struct Follower {
    std::shared_ptr<SideCall> call;
    uint64_t version;  // the newest sent
    bool once;
    Delta delta;
    bool has_base = false;  // `version` was sent on this call; guarded by mu_
    bool over = false;      // guarded by mu_
  };
  using Followers = std::set<std::shared_ptr<Follower>>;

  // Sends a newer version, or makes the follower wait for one.
  void Next(const std::shared_ptr<Follower>& follower) ABSL_LOCKS_EXCLUDED(mu_);

  Mutex mu_;
  SideCall::Bytes message_ ABSL_GUARDED_BY(mu_);
  uint64_t version_ ABSL_GUARDED_BY(mu_) = 0;
  absl::Status closed_ ABSL_GUARDED_BY(mu_);  // not OK: why
  size_t count_ ABSL_GUARDED_BY(mu_) = 0;
  Followers idle_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
