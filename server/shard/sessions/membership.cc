#include "server/shard/sessions/membership.h"

#include <algorithm>
#include <vector>

#include "paramo/v1/log_record.pb.h"
#include "server/shard/sessions/job_table.h"

namespace paramo {
namespace {

// Returns the members of `job` that the coordinator has forgotten.
std::vector<MemberView> ListOmittedMembers(const ShardJob& job,
                                           const JobView& view) {
  std::vector<SessionId> listed;
  listed.reserve(view.members.size());
  for (const MemberView& member : view.members) {
    listed.push_back(member.session);
  }
  std::ranges::sort(listed);
  std::vector<MemberView> omitted;
  for (const auto& [session, member] : job.members()) {
    const auto next = std::ranges::lower_bound(listed, session);
    if (next != listed.end() && *next != session) omitted.push_back(member);
  }
  return omitted;
}

void AddOmittedMembers(const ShardJob& job, const JobView& view,
                       v1::MembershipRecord& record) {
  for (MemberView member : ListOmittedMembers(job, view)) {
    if (!member.gone()) {
      // The shard had applied the departure, but has lost that record, as after
      // an unsafe promotion. It must not wait for the member forever.
      member.left = true;
      member.left_clock = job.policy().open_round();
      ToProto(member, *record.add_members());
    } else {
      record.add_removed(member.session);
    }
  }
}

}  // namespace

std::optional<std::string> PlanMembership(const JobTable& jobs,
                                          const JobView& view) {
  const ShardJob* job = jobs.Find(view.id);
  v1::MembershipRecord record;
  if (job != nullptr) AddOmittedMembers(*job, view, record);
  // A removal waits for the next change, so that it needs no record of its own.
  if (record.members().empty() && !jobs.DiffersFrom(view)) return std::nullopt;
  record.set_job(view.id);
  record.set_job_name(view.name);
  ToProto(view.sync, *record.mutable_sync());
  record.set_gathering(view.gathering);
  for (const MemberView& member : view.members) {
    // A replica pauses the rounds if the record has an undecided member.
    if (job == nullptr || member.undecided() || !job->HasApplied(member)) {
      ToProto(member, *record.add_members());
    }
  }
  return record.SerializeAsString();
}

bool IsFromRemovedMember(const wire::SectionHeader& header,
                         const ClusterView& view) {
  if (header.session_epoch != kMemberSessionEpoch ||
      header.session > view.newest_session) {
    return false;
  }
  for (const JobView& job : view.jobs) {
    for (const MemberView& member : job.members) {
      if (member.session == header.session) return member.left;
    }
  }
  return true;
}

}  // namespace paramo
