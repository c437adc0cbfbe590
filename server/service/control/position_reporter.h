// Tells the coordinator how far each copy of a shard on this server has come,
// so that a copy that later goes back is found out (rule 3.18).
#pragma once

#include <map>

#include "absl/time/time.h"
#include "common/base/ids.h"
#include "common/base/mutex.h"
#include "common/routing/commit_position.h"

namespace paramo {
namespace v1 {
class HeartbeatRequest;
}  // namespace v1

// Shards note their positions at their ticks, so a heartbeat never waits for a
// strand. Threads: any.
class PositionReporter {
 public:
  void Note(ShardId shard, const CopyPosition& position);
  // Adds a report to `beat` if one is due.
  void Fill(absl::Duration now, v1::HeartbeatRequest& beat);

 private:
  Mutex mu_;
  std::map<ShardId, CopyPosition> positions_ ABSL_GUARDED_BY(mu_);
  bool has_changed_ ABSL_GUARDED_BY(mu_) = false;
  absl::Duration reported_at_ ABSL_GUARDED_BY(mu_) = -absl::InfiniteDuration();
};

}  // namespace paramo
