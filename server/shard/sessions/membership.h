// How a shard follows the members of a job in the cluster state, which omits
// former members after a while (rule 5.8 in docs/internals/protocol.md).
#pragma once

#include <optional>
#include <string>

#include "common/wire/section.h"
#include "server/log/record.h"
#include "server/shard/cluster_view.h"

namespace paramo {

class JobTable;

// Returns the MembershipRecord that brings `jobs` up to `view`, or nothing if
// no member has changed. Records that are appended but not yet applied do no
// harm, because a member's state only advances.
std::optional<std::string> PlanMembership(const JobTable& jobs,
                                          const JobView& view);

// Whether the section is from a former member of a job. Call it only for a
// session that the shard does not know as a member.
bool IsFromRemovedMember(const wire::SectionHeader& header,
                         const ClusterView& view);

}  // namespace paramo
