#include "server/coordinator/session_leases.h"

#include <algorithm>
#include <utility>

#include "common/base/limits.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/stored.pb.h"

namespace paramo {
namespace {

constexpr int kPeriodsPerLease = 16;
// A failover of the coordinator loses the renewals of at most this time. A
// client renews its session at least eight times per lease.
constexpr absl::Duration kRenewalStoreDelay = absl::Seconds(10);

}  // namespace

void SessionLeases::Load(const v1::StoredSessionLeases& stored) {
  last_opened_.clear();
  renewed_.clear();
  first_period_ = 0;
  for (int number = 0; number < stored.periods_size(); ++number) {
    const v1::StoredSessionLeases::Period& period = stored.periods(number);
    for (const SessionId session : period.renewed()) renewed_[session] = number;
    if (number + 1 < stored.periods_size()) {
      last_opened_.push_back(period.last_opened());
    }
  }
  ended_up_to_ = stored.ended().up_to();
  exceptions_.assign(stored.ended().except().begin(),
                     stored.ended().except().end());
  period_began_ = absl::InfiniteDuration();
}

void SessionLeases::Save(v1::StoredSessionLeases& stored) const {
  stored.Clear();
  for (const SessionId last : last_opened_) {
    stored.add_periods()->set_last_opened(last);
  }
  stored.add_periods();
  for (const auto& [session, period] : renewed_) {
    stored.mutable_periods(static_cast<int>(period - first_period_))
        ->add_renewed(session);
  }
  stored.mutable_ended()->set_up_to(ended_up_to_);
  stored.mutable_ended()->mutable_except()->Assign(exceptions_.begin(),
                                                   exceptions_.end());
}

void SessionLeases::Renew(SessionId session) {
  if (last_opened_.empty() || session > last_opened_.back()) return;
  if (session <= ended_up_to_ &&
      !std::ranges::binary_search(exceptions_, session)) {
    return;
  }
  const uint64_t current = first_period_ + last_opened_.size();
  const auto [entry, is_new] = renewed_.try_emplace(session, current);
  has_unstored_renewal_ |=
      std::exchange(entry->second, current) != current || is_new;
  if (renewed_.size() <= kSessionsPerShardMax) return;
  // No shard has room for more renewed sessions, so all get a new lease.
  renewed_.clear();
  last_opened_.clear();
}

SessionLeases::Change SessionLeases::Tick(absl::Duration now,
                                          SessionId last_opened,
                                          const v1::ClusterState& state) {
  period_began_ = std::min(period_began_, now);
  Change change = Change::kNone;
  if (now - period_began_ >= lease_ / kPeriodsPerLease) {
    period_began_ = now;
    for (const v1::JobState& job : state.jobs()) {
      for (const v1::Member& member : job.members()) {
        if (!member.left()) Renew(member.session());
      }
    }
    change = EndPeriod(last_opened) ? Change::kStoreAndPublish : Change::kStore;
  } else if (has_unstored_renewal_ && now - stored_at_ >= kRenewalStoreDelay) {
    change = Change::kStore;
  }
  if (change != Change::kNone) {
    has_unstored_renewal_ = false;
    stored_at_ = now;
  }
  return change;
}

bool SessionLeases::EndPeriod(SessionId last_opened) {
  last_opened_.push_back(last_opened);
  if (last_opened_.size() <= kPeriodsPerLease) return false;
  const SessionId up_to = std::max(ended_up_to_, last_opened_.front());
  last_opened_.pop_front();
  ++first_period_;
  std::erase_if(renewed_,
                [this](const auto& one) { return one.second < first_period_; });
  std::vector<SessionId> exceptions;
  for (const auto& [session, period] : renewed_) {
    if (session <= up_to) exceptions.push_back(session);
  }
  if (up_to == ended_up_to_ && exceptions == exceptions_) return false;
  ended_up_to_ = up_to;
  exceptions_ = std::move(exceptions);
  return true;
}

void SessionLeases::FillState(v1::ClusterState& state) const {
  state.set_session_lease_ms(lease_ms());
  if (ended_up_to_ == kNoSession) return;
  v1::EndedSessions& ended = *state.mutable_ended_sessions();
  ended.set_up_to(ended_up_to_);
  ended.mutable_except()->Assign(exceptions_.begin(), exceptions_.end());
}

}  // namespace paramo
