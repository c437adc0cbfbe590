// Which jobs and groups a cut involves, and which changes of the cluster state
// concern it. See docs/internals/snapshots.md.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>

#include "common/snapshot/job_scope.h"
#include "common/tls/identity.h"

namespace paramo {
namespace v1 {
class ClusterState;
}

class Jobs;

// A pure function of one cluster state and of what the servers have reported.
class Coverage {
 public:
  using JobFilter = std::function<bool(const std::string& name)>;

  // A cut of `tables`, which are in `state`. It covers no job that `filter`
  // rejects.
  Coverage(tls::Identity caller, const v1::ClusterState& state,
           std::set<TableId> tables, WritesByJob writes,
           JobFilter filter = nullptr);

  // From now on it covers no job that is not among `jobs`.
  void IgnoreLaterJobs(const Jobs& jobs);

  const std::set<TableId>& tables() const { return tables_; }
  // The jobs whose rounds and pushes are held.
  const std::set<uint32_t>& held_jobs() const { return held_jobs_; }

  // Whether a snapshot saves the job.
  bool CoversJob(uint32_t id, const std::string& name) const;
  // Whether the group pauses for the cut.
  bool CoversGroup(const std::string& name, const Jobs& jobs) const;
  // Whether `state` has the same primaries, and the same covered tables and
  // jobs, as that of the constructor.
  enum class Drops { kCount, kIgnore };  // of covered tables
  bool Matches(const v1::ClusterState& state,
               Drops drops = Drops::kCount) const;

 private:
  std::string Digest(const v1::ClusterState& state) const;

  tls::Identity caller_;
  std::set<TableId> tables_;
  std::optional<JobScope> scope_;  // set by the constructor
  WritesByJob writes_;
  std::set<uint32_t> held_jobs_;
  JobFilter filter_;  // may be null
  std::optional<std::set<std::string>> existing_jobs_;
  std::map<TableId, std::pair<uint32_t, std::string>> versions_and_names_;
  std::string digest_;  // of the primaries and jobs
};

}  // namespace paramo
