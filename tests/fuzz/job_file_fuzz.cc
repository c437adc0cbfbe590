// A job file. Oracle: an accepted job can be planned, and keeps the limits of
// docs/reference/job_file.md; an error names a place in the file. The input is
// also parsed as the worker's --device.
#include "worker/job/job_file.h"

#include <set>

#include "absl/strings/match.h"
#include "absl/strings/str_join.h"
#include "common/base/limits.h"
#include "common/rules/rule_table.h"
#include "tests/fuzz/fuzz_input.h"
#include "worker/compute/device_group.h"

namespace paramo {
namespace {

void Check(const JobFile& job) {
  PARAMO_CHECK(job.workers >= 1 && job.workers <= kWorkersPerJobMax);
  PARAMO_CHECK(job.worker_batch() * job.replicas() == job.global_batch);
  PARAMO_CHECK(job.worker_batch() >= 1 && job.epochs >= 1);
  PARAMO_CHECK(!job.job.empty() && job.job.size() <= kTableNameBytesMax);
  PARAMO_CHECK(!job.table_prefix.empty());
  PARAMO_CHECK(FindRule(job.rule) != nullptr);
  PARAMO_CHECK(job.dense() == !job.layers.empty());
  PARAMO_CHECK(job.TensorSeed(0) != 0);
  const BatchPlan plan = job.Plan(/*examples=*/100);
  PARAMO_CHECK(plan.data_shards() >= job.epochs);
  PARAMO_CHECK(plan.BatchesIn(0) >= 1);
}

// An accepted list names distinct GPUs, and parses again once printed.
void CheckDevice(absl::string_view text) {
  const auto choice = DeviceChoice::Parse(text);
  if (!choice.ok()) {
    PARAMO_CHECK(absl::IsInvalidArgument(choice.status()));
    return;
  }
  const std::vector<int>& gpus = choice->ordinals;
  PARAMO_CHECK(gpus.empty() == (text == "cpu"));
  PARAMO_CHECK(choice->optional == (text == "auto"));
  if (gpus.empty()) return;
  const std::set<int> distinct(gpus.begin(), gpus.end());
  PARAMO_CHECK(distinct.size() == gpus.size() && *distinct.begin() >= 0);
  const auto again = DeviceChoice::Parse("cuda:" + absl::StrJoin(gpus, ","));
  PARAMO_CHECK(again.ok() && again->ordinals == gpus);
}

}  // namespace
}  // namespace paramo

PARAMO_FUZZ_TARGET(job_file, const uint8_t* data, size_t size) {
  using namespace paramo;
  const absl::string_view text(reinterpret_cast<const char*>(data), size);
  CheckDevice(text);
  auto job = ParseJobFile(text, "f.yaml");
  if (job.ok()) {
    Check(*job);
    PARAMO_CHECK(ParseJobFile(job->text, "f.yaml").ok());
  } else {
    PARAMO_CHECK(absl::IsInvalidArgument(job.status()));
    PARAMO_CHECK(absl::StartsWith(job.status().message(), "f.yaml:"));
  }
  return 0;
}
