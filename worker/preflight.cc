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
absl::Status ReadFirstExample(const std::vector<DataFile>& files,
                              const ExampleFormat& format) {
  const auto first = std::ranges::find_if(
      files, [](const DataFile& file) { return file.bytes > 0; });
  if (first == files.end()) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const auto blocks,
                          DivideIntoBlocks({*first}, format, UINT64_MAX));
  bool found = false;
  const auto stop = [&found](const auto&, const Position&) {
    found = true;
    return absl::CancelledError("one row is enough");
  };
  const auto read = ReadBlock(blocks.front(), format, OneByOne(stop, stop));
  return found ? absl::OkStatus() : read.status();
}

absl::StatusOr<std::vector<DataFile>> PreflightFiles(
    const char* setting, const std::string& patterns) {
  PARAMO_RETURN_IF_ERROR(Annotate(CheckNoLakeTable(patterns), setting));
  auto files = FindDataFiles(patterns);
  PARAMO_RETURN_IF_ERROR(Annotate(files.status(), setting));
  return files;
}

absl::Status PreflightExamples(JobFile job) {
  PARAMO_RETURN_IF_ERROR(PreflightFiles("data.file", job.data_file).status());
  std::vector<DataFile> tests;
  if (!job.test_file.empty()) {
    PARAMO_ASSIGN_OR_RETURN(tests,
                            PreflightFiles("data.test_file", job.test_file));
  }
  PARAMO_ASSIGN_OR_RETURN(const auto files,
                          FindTrainingFiles(job.data_file, job.test_file));
  // A pipe has size 0. If columns may be absent, the stored model has a say in
  // what the patterns match.
  if (std::ranges::all_of(
          files, [](const DataFile& file) { return file.bytes == 0; }) ||
      job.example_format.absent_is_missing) {
    return absl::OkStatus();
  }
  PARAMO_RETURN_IF_ERROR(job.continues() ? AdoptModel(nullptr, job)
                                         : ExpandColumnPatterns(job));
  PARAMO_RETURN_IF_ERROR(ReadFirstExample(files, job.example_format));
  if (job.test_file.empty()) return absl::OkStatus();
  job.example_format.detect_parquet = true;
  job.example_format.weight_is_optional = true;
  job.example_format.skips_group = false;
  return ReadFirstExample(tests, job.example_format);
}

absl::Status PreflightData(const WorkerOptions& options) {
  if (!options.predict_file.empty()) {
    return PreflightFiles("--predict", options.predict_file).status();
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
