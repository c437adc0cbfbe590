#include "common/health/limit_check.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "common/base/limits.h"
#include "common/health/old_jobs.h"
#include "common/versions/registry_file.h"
#include "paramo/v1/control.pb.h"
#include "tests/unit/common/health/observed_cluster.h"

namespace paramo::health {
namespace {

using ::testing::HasSubstr;

TEST(AgeLimits, WarnsAtThreeQuartersAndNamesTheRemedy) {
  using Fill = void (*)(ObservedCluster&, size_t);
  static const v1::JobReport kWaiting;
  const std::tuple<size_t, const char*, Fill> limits[] = {
      {versions::kVersionsMax, "model prune",
       [](auto& c, size_t n) { c.seen.registries.push_back({"m", n, 0}); }},
      {versions::kRegistryBytesMax, "model prune",
       [](auto& c, size_t n) { c.seen.registries.push_back({"m", 0, n}); }},
      {kTablesMax, "model delete",
       [](auto& c, size_t n) {
         while (n-- > 0) c.state.add_tables();
       }},
      {kJobsMax, "job delete",
       [](auto& c, size_t n) { c.seen.jobs.assign(n, &kWaiting); }},
      {kMembersMax, "job stop",
       [](auto& c, size_t n) {
         for (auto* job = c.state.add_jobs(); n > 0; --n) job->add_members();
       }},
      {kServersMax, "server drain",
       [](auto& c, size_t n) {
         while (--n > 0) c.state.add_servers();
       }},
      {kSessionsPerShardMax, "--session-lease",
       [](auto& c, size_t n) { c.seen.processes[1].sessions_per_shard = n; }}};
  for (const auto& [limit, remedy, fill] : limits) {
    ObservedCluster below(1), near(1);
    fill(below, limit / 4 * 3 - 1);
    fill(near, limit / 4 * 3);
    EXPECT_EQ(AgeLimits(below.seen)->verdict, Verdict::kGood) << remedy;
    const Finding finding = *AgeLimits(near.seen);
    EXPECT_EQ(finding.verdict, Verdict::kCare) << remedy;
    EXPECT_THAT(finding.found, HasSubstr(absl::StrCat(" of ", limit)));
    EXPECT_THAT(finding.advice, HasSubstr(remedy));
  }
}

TEST(OmitOldJobs, KeepsTheNewestAndThoseWithWorkers) {
  v1::ListJobsReply list;
  for (uint32_t id = 1; id <= 5; ++id) {
    v1::JobState& job = *list.add_jobs()->mutable_state();
    job.set_id(id);
    job.set_phase(id == 1 ? v1::JOB_PHASE_RUNNING : v1::JOB_PHASE_STOPPED);
  }
  list.mutable_jobs(1)->add_workers()->set_live(true);
  OmitOldJobs(1, list);
  std::vector<uint32_t> ids;
  for (const v1::JobReport& job : list.jobs()) ids.push_back(job.state().id());
  EXPECT_THAT(ids, testing::ElementsAre(1, 2, 5));
  EXPECT_EQ(list.finished_omitted(), 2u);
}

}  // namespace
}  // namespace paramo::health
