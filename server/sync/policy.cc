#include "server/sync/policy.h"

#include <algorithm>

namespace paramo {

void SyncPolicy::Join(WorkerId worker, WorkerClock first) {
  const auto [member, added] =
      members_.try_emplace(worker, Member{first, first});
  if (added) Count(member->second, +1);
}

void SyncPolicy::Leave(WorkerId worker) {
  finished_ = std::max(finished_, SlowestClock());
  if (const Member* member = Find(worker)) Count(*member, -1);
  members_.erase(worker);
}

void SyncPolicy::EndClock(WorkerId worker, WorkerClock clock) {
  ++visits_;
  auto member = members_.find(worker);
  if (member == members_.end()) return;
  Count(member->second, -1);
  member->second.next = std::max(member->second.next, clock + 1);
  Count(member->second, +1);
}

const SyncPolicy::Member* SyncPolicy::Find(WorkerId worker) const {
  ++visits_;
  const auto member = members_.find(worker);
  return member == members_.end() ? nullptr : &member->second;
}

void SyncPolicy::Count(const Member& member, int sign) {
  if ((at_clock_[member.next] += sign) == 0) at_clock_.erase(member.next);
}

WorkerClock SyncPolicy::SlowestClock() const {
  if (gathering_) return 0;
  return at_clock_.empty() ? finished_ : at_clock_.begin()->first;
}

WorkerClock SyncPolicy::FastestClock() const {
  if (at_clock_.empty()) return finished_;
  return std::max(finished_, at_clock_.rbegin()->first);
}

WorkerClock SyncPolicy::StalenessOf(WorkerClock clock) const {
  const WorkerClock fastest = FastestClock();
  return fastest > clock ? fastest - clock : 0;
}

void SyncPolicy::Restore(const std::map<WorkerId, Member>& members,
                         WorkerClock /*open_round*/, WorkerClock finished) {
  for (const auto& [worker, member] : members_) Count(member, -1);
  members_ = members;
  for (const auto& [worker, member] : members_) Count(member, +1);
  finished_ = finished;
}

}  // namespace paramo
