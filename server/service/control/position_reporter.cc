#include "server/service/control/position_reporter.h"

#include <utility>

#include "paramo/v1/control.pb.h"

namespace paramo {
namespace {

// Each report costs the coordinator a step.
constexpr absl::Duration kChangedPositionsPeriod = absl::Milliseconds(200);
// A report may be lost, or the coordinator may have restarted.
constexpr absl::Duration kSamePositionsPeriod = absl::Seconds(2);

}  // namespace

void PositionReporter::Note(ShardId shard, const CopyPosition& position) {
  MutexLock lock(mu_);
  has_changed_ |= std::exchange(positions_[shard], position) != position;
}

void PositionReporter::Fill(absl::Duration now, v1::HeartbeatRequest& beat) {
  MutexLock lock(mu_);
  const absl::Duration period =
      has_changed_ ? kChangedPositionsPeriod : kSamePositionsPeriod;
  if (positions_.empty() || (now - reported_at_ < period && !beat.leaving())) {
    return;
  }
  reported_at_ = now;
  has_changed_ = false;
  for (const auto& [shard, position] : positions_) {
    v1::PositionReport::Copy& copy = *beat.mutable_positions()->add_copies();
    copy.set_shard(shard);
    FillCommitPosition(position.committed, *copy.mutable_committed());
    copy.set_last_epoch(position.last_epoch);
    copy.set_last_lsn(position.last_lsn);
    copy.set_incomplete(position.incomplete);
  }
}

}  // namespace paramo
