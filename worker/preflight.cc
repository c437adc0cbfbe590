#include "worker/preflight.h"

#include <algorithm>
#include <cstdint>

#include "common/base/status.h"
#include "common/config/paths.h"
#include "common/versions/registry.h"
#include "worker/data/files/byte_source.h"
#include "worker/data/files/example_files.h"
#include "worker/data/files/s3_location.h"
#include "worker/job/job_columns.h"
#include "worker/step/stored/continuation.h"
#include "worker/step/stored/saved_tables.h"
#include "worker/step/stored/staged_weights.h"
#include "worker/step/workload.h"

namespace paramo {
namespace {

absl::Status PreflightWeights(const WorkerOptions& options) {
  std::string output = options.weights_file;
  if (IsS3Url(output)) {
    PARAMO_RETURN_IF_ERROR(
        StagedWeights(options.job.cache_dir).StageOutput(output));
  }
  const std::string& input = options.load_file;
  if (input.empty()) return absl::OkStatus();
  return Annotate(IsS3Url(input) ? FindDataFiles(input).status()
                                 : LoadSavedSchema(input).status(),
                  "--load-weights");
}

absl::Status PreflightVersion(const WorkerOptions& options) {
  if (options.store.empty()) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(
      const auto registry,
      versions::Registry::Open(options.store, options.ModelToPredict()));
  return Annotate(registry.Resolve(options.VersionToPredict()).status(),
                  registry.store().url());
}

// Reading an example compares the file's columns with the job's.
absl::Status ReadFirstExample(const std::string& pattern,
                              const ExampleFormat& format) {
  PARAMO_ASSIGN_OR_RETURN(const auto blocks,
                          ListDataBlocks(pattern, format, UINT64_MAX));
  const auto first = std::ranges::find_if(
      blocks, [](const DataBlock& block) { return block.file_bytes > 0; });
  if (first == blocks.end()) return absl::OkStatus();
  bool found = false;
  const auto stop = [&found](const auto&, const Position&) {
    found = true;
    return absl::CancelledError("one row is enough");
  };
  const auto read = ReadBlock(*first, format, OneByOne(stop, stop));
  return found ? absl::OkStatus() : read.status();
}

absl::Status PreflightExamples(JobFile job) {
  const auto files = FindDataFiles(job.data_file);
  PARAMO_RETURN_IF_ERROR(Annotate(files.status(), "data.file"));
  if (!job.test_file.empty()) {
    PARAMO_RETURN_IF_ERROR(
        Annotate(FindDataFiles(job.test_file).status(), "data.test_file"));
  }
  // A pipe has size 0. If columns may be absent, the stored model has a say in
  // what the patterns match.
  if (std::ranges::all_of(
          *files, [](const DataFile& file) { return file.bytes == 0; }) ||
      job.example_format.absent_is_missing) {
    return absl::OkStatus();
  }
  PARAMO_RETURN_IF_ERROR(job.continues() ? AdoptModel(nullptr, job)
                                         : ExpandColumnPatterns(job));
  PARAMO_RETURN_IF_ERROR(ReadFirstExample(job.data_file, job.example_format));
  if (job.test_file.empty()) return absl::OkStatus();
  job.example_format.detect_parquet = true;
  job.example_format.weight_is_optional = true;
  job.example_format.skips_group = false;
  return ReadFirstExample(job.test_file, job.example_format);
}

absl::Status PreflightData(const WorkerOptions& options) {
  if (!options.predict_file.empty()) {
    return Annotate(FindDataFiles(options.predict_file).status(), "--predict");
  }
  const JobFile& job = options.job;
  // A federation's owner reads no data, except in a simulation.
  if (job.strategy == Strategy::kFederated && options.site.empty() &&
      job.federated.simulation.partition.empty()) {
    return absl::OkStatus();
  }
  return job.classifier() ? PreflightExamples(job)
                          : ListWorkload(job, {}).status();
}

}  // namespace

absl::Status PreflightWorker(const WorkerOptions& options,
                             const std::string& job_file) {
  PARAMO_RETURN_IF_ERROR(CheckFederatedFlags(options));
  PARAMO_RETURN_IF_ERROR(CheckOutputPaths(options, job_file));
  if (options.json_file != "-") {
    PARAMO_RETURN_IF_ERROR(CheckCanWriteFile("--json", options.json_file));
  }
  PARAMO_RETURN_IF_ERROR(
      CheckCanMakeDirectory("--trace-dir", options.trace_dir));
  PARAMO_RETURN_IF_ERROR(
      CheckCanWriteDirectory("--cache-dir", options.job.cache_dir));
  PARAMO_RETURN_IF_ERROR(PreflightWeights(options));
  PARAMO_RETURN_IF_ERROR(PreflightVersion(options));
  PARAMO_RETURN_IF_ERROR(DeviceGroup::Open(options.device).status());
  return PreflightData(options);
}

}  // namespace paramo
