// The structure of a job file. The input chooses a valid job and up to eight
// keys to remove or to give another value. Oracle: the job is accepted and can
// be planned, or the error names a place in the file.
#include "tests/fuzz/fuzz_input.h"
#include "tests/fuzz/job_shapes.h"

PARAMO_FUZZ_TARGET(job_shape, const uint8_t* data, size_t size) {
  using namespace paramo;
  static const auto& jobs = *new auto(fuzz::ValidJobs());
  static const auto& paths = *new auto([] {
    std::vector<std::vector<std::string>> known;
    known.reserve(jobs.size());
    for (const auto& job : jobs) known.push_back(fuzz::KnownPaths(job));
    return known;
  }());
  fuzz::Input input(data, size);
  const size_t base = input.Choice(jobs.size());
  fuzz::JobShape shape = jobs[base];
  for (size_t edits = 1 + input.Choice(8); edits > 0; --edits) {
    const auto& known =
        paths[input.Choice(4) ? base : input.Choice(jobs.size())];
    const std::string& path = known[input.Choice(known.size())];
    fuzz::ErasePath(path, shape);
    if (input.Choice(4) == 0) continue;
    shape[path] = fuzz::kYamlValues[input.Choice(std::size(fuzz::kYamlValues))];
  }
  const auto job = ParseJobFile(fuzz::YamlOf(shape), "f.yaml");
  if (job.ok()) {
    PARAMO_CHECK(job->Plan(/*examples=*/100).BatchesIn(0) >= 1);
  } else {
    PARAMO_CHECK(absl::IsInvalidArgument(job.status()));
    PARAMO_CHECK(absl::StartsWith(job.status().message(), "f.yaml:"));
  }
  return 0;
}
