// What starting servers have said about their progress. A shard that waits for
// such a server has no primary, so no request would reach the server and bring
// back the reason for the wait.
#pragma once

#include <map>
#include <set>
#include <string>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "common/base/mutex.h"
#include "common/mem/rope.h"

namespace paramo::v1 {
class ClusterState;
}  // namespace paramo::v1

namespace paramo::client {

// Threads: any.
class StartupNotes {
 public:
  // Returns true if it is time to ask the servers again, and counts that as
  // done. `now` is steady time.
  bool BeginAsking(absl::Duration now);
  // Returns the addresses of the servers that a shard without a primary waits
  // for, and forgets the notes of other servers. Asking all servers would add
  // load that grows with clients times servers to every slow failover.
  std::set<std::string> ChooseServers(const v1::ClusterState& state);
  // Takes a server's answer to an empty request.
  void OnAnswer(const std::string& address, absl::StatusOr<Rope> answer);

  // "; at ADDRESS the server is starting: ..." for the first few such servers.
  // Empty if there is none.
  std::string Text() const;

 private:
  mutable Mutex mu_;
  absl::Duration asked_at_ ABSL_GUARDED_BY(mu_) = -absl::InfiniteDuration();
  std::map<std::string, std::string> notes_ ABSL_GUARDED_BY(mu_);  // by address
};

}  // namespace paramo::client
