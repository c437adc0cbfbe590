// What the coordinator stores and publishes of the vote on the date.
#pragma once

#include "absl/time/time.h"
#include "server/coordinator/dates/date_vote.h"

namespace paramo {
namespace v1 {
class StoredCluster;
}

// Updates `agreed_unix_ms` about once a minute. Returns whether it did.
bool UpdateAgreedDate(Date date, v1::StoredCluster& cluster);

// The disagreement in the cluster state. A change must last for a second, so
// that a start or a failover causes no new state. Threads: the core's.
class PublishedDates {
 public:
  // Returns whether the state has changed, and logs the change.
  bool Update(const DateVote::Outcome& outcome, absl::Duration now);
  void FillState(v1::ClusterState& state) const;

 private:
  DateVote::Outcome published_;
  absl::Duration differs_since_ = absl::InfiniteDuration();
};

}  // namespace paramo
