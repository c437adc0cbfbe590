#include "server/sync/round_policy.h"

#include <algorithm>

#include "common/base/check.h"

namespace paramo {

void RoundPolicy::Join(WorkerId worker, WorkerClock first) {
  SyncPolicy::Join(worker, std::max(first, open_));
}

Admission RoundPolicy::AdmitPush(WorkerId worker, WorkerClock clock) const {
  const Member* member = Find(worker);
  if (member == nullptr) return Admission::kNotAMember;
  // A step that the member has ended takes nothing more.
  if (clock < open_ || clock < member->next) return Admission::kDrop;
  return Admission::kAccumulate;
}

void RoundPolicy::Count(const Member& member, int sign) {
  SyncPolicy::Count(member, sign);
  CountAttendance(member, sign);
}

void RoundPolicy::CountAttendance(const Member& member, int sign) {
  if (member.first > open_) return;
  expected_ += sign;
  if (member.next > open_) ended_ += sign;
}

void RoundPolicy::Open(WorkerClock round) {
  open_ = round;
  expected_ = ended_ = 0;
  for (const auto& [worker, member] : members()) CountAttendance(member, +1);
}

// A job nobody is in stands still. A round that no member is part of (all
// joined later) closes empty, and those behind it are passed over.
std::optional<WorkerClock> RoundPolicy::CompleteRound() const {
  if (!has_members() || ended_ < Needed()) return std::nullopt;
  return open_;
}

size_t RoundPolicy::Needed() const {
  if (expected_ == 0) return 0;
  size_t needed = expected_;
  if (spec_.kind == SyncKind::kRound) {
    // With fewer members than the quorum the round would never close.
    needed = std::min<size_t>(needed, spec_.quorum);
  } else if (spec_.backup_workers > 0) {
    // At least one: a round of backups alone would be empty.
    needed -= std::min<size_t>(spec_.backup_workers, needed - 1);
  }
  return needed;
}

void RoundPolicy::CloseRound(WorkerClock round) {
  PARAMO_CHECK(round == open_);  // invariant 2
  Open(round + 1);
}

void RoundPolicy::PassEmptyRounds(WorkerClock contributed) {
  if (expected_ > 0) return;
  WorkerClock first = contributed;
  for (const auto& [worker, member] : members()) {
    first = std::min(first, member.first);
  }
  if (has_members() && first > open_) Open(first);
}

void RoundPolicy::Restore(const std::map<WorkerId, Member>& members,
                          WorkerClock open_round, WorkerClock finished) {
  SyncPolicy::Restore(members, open_round, finished);
  Open(open_round);
}

}  // namespace paramo
