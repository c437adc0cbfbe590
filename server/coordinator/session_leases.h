// Decides which sessions have ended, so that servers can forget them. See
// docs/internals/lifetimes.md.
#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <vector>

#include "absl/time/time.h"
#include "common/base/ids.h"

namespace paramo {
namespace v1 {
class ClusterState;
class StoredSessionLeases;
}  // namespace v1

// A lease is divided into periods. Session ids grow, so one id for each period
// stands for all sessions that were opened in it. Only a session that is
// renewed in a later period has an entry of its own.
//
// Invariants
//   1. A session ends no sooner than a lease after it was opened or renewed, in
//      time during which a coordinator has led.
//   2. A session that has ended stays so.
//
// A pure state machine. Threads: one.
class SessionLeases {
 public:
  explicit SessionLeases(absl::Duration lease) : lease_(lease) {}

  // The current period begins again.
  void Load(const v1::StoredSessionLeases& stored);
  void Save(v1::StoredSessionLeases& stored) const;

  void Renew(SessionId session);

  enum class Change { kNone, kStore, kStoreAndPublish };
  // Renews the live members of jobs, and ends a period if it is time.
  // `last_opened` is the highest session id so far.
  Change Tick(absl::Duration now, SessionId last_opened,
              const v1::ClusterState& state);

  void FillState(v1::ClusterState& state) const;
  int64_t lease_ms() const { return absl::ToInt64Milliseconds(lease_); }

 private:
  // Returns whether more sessions have ended.
  bool EndPeriod(SessionId last_opened);

  const absl::Duration lease_;
  std::deque<SessionId> last_opened_;      // of the past periods, oldest first
  uint64_t first_period_ = 0;              // the number of the oldest one
  std::map<SessionId, uint64_t> renewed_;  // the number of the last period
  SessionId ended_up_to_ = kNoSession;
  std::vector<SessionId> exceptions_;  // ascending

  absl::Duration period_began_ = absl::InfiniteDuration();
  absl::Duration stored_at_ = -absl::InfiniteDuration();
  bool has_unstored_renewal_ = false;
};

}  // namespace paramo
