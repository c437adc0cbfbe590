#include "common/health/limit_check.h"

#include <algorithm>
#include <cstdint>
#include <string>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/versions/registry_file.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo::health {
namespace {

// Adds "`subject`USED of LIMIT" to `names` if that is near the limit.
void AddIfNear(uint64_t used, uint64_t limit, const std::string& subject,
               Names& names) {
  if (used < limit / 4 * 3) return;
  names.push_back(absl::StrCat(subject, used, " of ", limit));
}

void CheckClusterLimit(const char* label, uint64_t used, uint64_t limit,
                       const char* advice, Finding& finding) {
  Names names;
  AddIfNear(used, limit, "", names);
  AddProblem(finding, Verdict::kCare, label, names, advice);
}

void CheckRegistries(const Observation& seen, Finding& finding) {
  Names counts;
  Names sizes;
  for (const RegistryUse& use : seen.registries) {
    const std::string model = absl::StrCat(Printable(use.model), " has ");
    AddIfNear(use.versions, versions::kVersionsMax, model, counts);
    AddIfNear(use.bytes, versions::kRegistryBytesMax, model, sizes);
  }
  constexpr char kAdvice[] =
      "run `paramo model prune MODEL --keep N`; the next publish updates this";
  AddProblem(finding, Verdict::kCare, "versions", counts, kAdvice);
  AddProblem(finding, Verdict::kCare, "bytes of a registry", sizes, kAdvice);
}

}  // namespace

Result AgeLimits(const Observation& seen) {
  Finding finding = Good("none is near");
  CheckRegistries(seen, finding);
  CheckClusterLimit("tables", seen.state.tables_size(), kTablesMax,
                    "remove old experiments with `paramo model delete` or "
                    "`paramo table drop`",
                    finding);
  const auto is_unfinished = [](const v1::JobReport* job) {
    return job->state().phase() < v1::JOB_PHASE_DONE && !job->is_listing() &&
           !job->is_federation();
  };
  CheckClusterLimit("unfinished jobs",
                    std::ranges::count_if(seen.jobs, is_unfinished), kJobsMax,
                    "remove abandoned jobs with `paramo job delete`", finding);
  uint64_t members = 0;
  for (const v1::JobState& job : seen.state.jobs()) {
    if (job.phase() < v1::JOB_PHASE_DONE) members += job.members_size();
  }
  CheckClusterLimit(
      "present and replaced workers", members, kMembersMax,
      "stop the jobs that have replaced many workers with `paramo "
      "job stop`, and start them again",
      finding);
  const auto is_kept = [](const v1::Server& server) {
    return !server.drained();
  };
  CheckClusterLimit(
      "listed servers", std::ranges::count_if(seen.state.servers(), is_kept),
      kServersMax,
      "run `paramo server drain` for servers that are gone for good", finding);
  uint64_t sessions = 0;
  for (const Process& process : seen.processes) {
    sessions = std::max(sessions, process.sessions_per_shard);
  }
  CheckClusterLimit("sessions of a shard", sessions, kSessionsPerShardMax,
                    "reuse connections, or shorten the coordinator's "
                    "--session-lease",
                    finding);
  return finding;
}

}  // namespace paramo::health
