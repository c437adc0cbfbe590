// One message, of which everybody who follows gets the newest version.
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

// Followers are calls: they hold no thread. Who takes them slowly skips
// versions. At most kStateWatchersMax at once. Outlives the server whose calls
// they are. Threads: any.
class Broadcast {
 public:
  // Returns a shorter message for a follower that was sent `from`, or null.
  using Delta = std::function<SideCall::Bytes(uint64_t from, uint64_t to)>;

  // Sent to everybody who has an older one.
  void Publish(uint64_t version, std::string message) ABSL_LOCKS_EXCLUDED(mu_);
  // Ends every call with `why`, and those to come, until the next Publish.
  void Close(const absl::Status& why) ABSL_LOCKS_EXCLUDED(mu_);

  // Answers with what is newer than `after`: once, or as long as the client
  // wants.
  // Errors: RESOURCE_EXHAUSTED  too many follow
  void Follow(std::shared_ptr<SideCall> call, uint64_t after, bool once,
              Delta delta = nullptr) ABSL_LOCKS_EXCLUDED(mu_);

 private:
  // Either waits in idle_, or has a message under way, or is over.
  struct Follower {
    std::shared_ptr<SideCall> call;
    uint64_t version;  // the newest sent
    bool once;
    Delta delta;
    bool has_base = false;  // `version` was sent on this call; guarded by mu_
    bool over = false;  // guarded by mu_
  };
  using Followers = std::set<std::shared_ptr<Follower>>;

  // Sends what is newer, or has the follower wait for it.
  void Next(const std::shared_ptr<Follower>& follower) ABSL_LOCKS_EXCLUDED(mu_);

  Mutex mu_;
  SideCall::Bytes message_ ABSL_GUARDED_BY(mu_);
  uint64_t version_ ABSL_GUARDED_BY(mu_) = 0;
  absl::Status closed_ ABSL_GUARDED_BY(mu_);  // not OK: why
  size_t count_ ABSL_GUARDED_BY(mu_) = 0;
  Followers idle_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
