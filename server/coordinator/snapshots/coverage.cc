#include "server/coordinator/snapshots/coverage.h"

#include <map>
#include <utility>

#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"
#include "server/coordinator/jobs/jobs.h"
#include "server/coordinator/snapshots/group_pauses.h"

namespace paramo {

Coverage::Coverage(tls::Identity caller, const v1::ClusterState& state,
                   std::set<TableId> tables, WritesByJob writes,
                   JobFilter filter)
    : caller_(std::move(caller)),
      writes_(std::move(writes)),
      filter_(std::move(filter)) {
  std::map<TableId, std::string> all;
  std::set<std::string> covered;
  for (const v1::Table& table : state.tables()) {
    all[table.id()] = table.spec().name();
    if (!tables.contains(table.id())) continue;
    covered.insert(table.spec().name());
    versions_and_names_[table.id()] = {table.version(), table.spec().name()};
  }
  tables_ = std::move(tables);
  const JobScope& scope = scope_.emplace(std::move(all), std::move(covered));
  for (const auto& [id, written] : writes_) {
    if (written.incomplete || scope.Overlaps(written)) held_jobs_.insert(id);
  }
  for (const v1::JobState& job : state.jobs()) {
    if (CoversJob(job.id(), job.name())) held_jobs_.insert(job.id());
  }
  digest_ = Digest(state);
}

void Coverage::IgnoreLaterJobs(const Jobs& jobs) {
  existing_jobs_.emplace();
  for (const auto& [id, job] : jobs) existing_jobs_->insert(job->spec().name());
}

bool Coverage::CoversJob(uint32_t id, const std::string& name) const {
  if (!caller_.CheckName(name).ok() || (filter_ && !filter_(name)) ||
      (existing_jobs_ && !existing_jobs_->contains(name))) {
    return false;
  }
  const auto found = writes_.find(id);
  if (found == writes_.end()) return !scope_->IsForeign(name, {});
  // Despite its name, a job with an incomplete list may share a table.
  const JobWrites& writes = found->second;
  return (writes.incomplete && writes.tables.empty()) ||
         !scope_->IsForeign(name, writes);
}

bool Coverage::CoversGroup(const std::string& name, const Jobs& jobs) const {
  for (const std::string& job : {name, JobOfGroup(name)}) {
    const absl::StatusOr<Job*> found = jobs.Find(job);
    if (found.ok()) return CoversJob((*found)->id(), job);
  }
  return CoversJob(/*id=*/0, name);
}

bool Coverage::Matches(const v1::ClusterState& state, Drops drops) const {
  size_t present = 0;
  for (const v1::Table& table : state.tables()) {
    const auto covered = versions_and_names_.find(table.id());
    if (covered == versions_and_names_.end()) continue;
    const auto& [version, name] = covered->second;
    if (version != table.version() || name != table.spec().name()) return false;
    ++present;
  }
  return (drops == Drops::kIgnore || present == versions_and_names_.size()) &&
         Digest(state) == digest_;
}

std::string Coverage::Digest(const v1::ClusterState& state) const {
  v1::ClusterState part;
  for (const v1::Shard& shard : state.shards()) {
    v1::Shard& lead = *part.add_shards();
    lead.set_history(shard.history());
    lead.set_term(shard.term());
    lead.set_primary(shard.primary());
  }
  for (const v1::JobState& job : state.jobs()) {
    if (held_jobs_.contains(job.id()) || CoversJob(job.id(), job.name())) {
      *part.add_jobs() = job;
    }
  }
  return part.SerializeAsString();
}

}  // namespace paramo
