#include "client/snapshot/job_writes.h"

#include <set>
#include <string>

#include "client/core/core.h"
#include "paramo/v1/admin.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo::client {

WritesByJob FetchJobWrites(Core& core, const v1::ListJobsReply& jobs) {
  WritesByJob writes;
  if (jobs.jobs().empty()) return writes;
  const auto map = core.view().map();
  std::set<std::string> primaries;
  for (ShardId id = 0; id < map->shard_count(); ++id) {
    primaries.insert(map->address(id));
  }
  bool incomplete = primaries.erase("") > 0;
  for (const std::string& address : primaries) {
    const auto stats = core.control().JobTables(address, core.Deadline({}));
    incomplete |= !stats.ok();
    if (stats.ok()) AddJobWrites((*stats)->job_tables(), writes);
  }
  for (const v1::JobReport& job : jobs.jobs()) {
    writes[job.state().id()].incomplete |= incomplete;
  }
  return writes;
}

}  // namespace paramo::client
