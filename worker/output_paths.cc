// Checks a worker's output paths, so that a mistake does not cost a whole run.
#include <unistd.h>

#include <cerrno>
#include <cstdlib>
#include <filesystem>

#include "absl/strings/str_cat.h"
#include "common/base/descriptor.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/tensor_file/tensor_writer.h"
#include "worker/data/files/example_files.h"
#include "worker/data/files/s3_location.h"
#include "worker/worker.h"

namespace paramo {
namespace {

namespace fs = std::filesystem;

// The weights are written beside `path` and then renamed to it.
absl::Status CheckReplaceable(const std::string& path) {
  if (IsS3Url(path)) return absl::OkStatus();  // StagedWeights checks it
  const std::string subject = "--save-weights: cannot write " + path;
  std::error_code error;
  if (fs::exists(path, error) && !fs::is_regular_file(path, error)) {
    return absl::InvalidArgumentError(subject + ": it is a folder or a device");
  }
  std::string probe = path + "XXXXXX";
  const Descriptor file(::mkstemp(probe.data()));
  if (!file.valid()) return ErrnoStatus(errno, subject);
  ::unlink(probe.c_str());
  return absl::OkStatus();
}

absl::Status CheckNotInput(const std::string& path, const std::string& inputs) {
  const auto files = ListDataFiles(inputs);
  if (!files.ok()) return absl::OkStatus();  // the reader reports this
  for (const std::string& file : *files) {
    if (std::error_code error;
        path == file || fs::equivalent(path, file, error)) {
      return absl::InvalidArgumentError(absl::StrCat(
          "the output ", path, " would overwrite the input ", file));
    }
  }
  return absl::OkStatus();
}

}  // namespace

absl::Status CheckOutputPaths(const WorkerOptions& options,
                              const std::string& job_file) {
  for (const std::string& path : {options.weights_file, options.json_file}) {
    if (path.empty()) continue;
    for (const std::string& inputs :
         {job_file, options.job.data_file, options.job.test_file}) {
      PARAMO_RETURN_IF_ERROR(CheckNotInput(path, inputs));
    }
  }
  if (!options.json_file.empty() && !options.load_file.empty()) {
    PARAMO_RETURN_IF_ERROR(CheckNotInput(options.json_file, options.load_file));
  }
  if (options.weights_file.empty()) return absl::OkStatus();
  if (options.weights_file == options.json_file) {
    return absl::InvalidArgumentError(
        "--save-weights and --json name the same file");
  }
  PARAMO_RETURN_IF_ERROR(CheckReplaceable(options.weights_file));
  if (fs::path(options.weights_file).has_extension() &&
      !CheckTensorFileName(options.weights_file).ok()) {
    LogWarning(
        "--save-weights: %s will hold NumPy's .npz format; the formats are "
        ".npz and .safetensors",
        options.weights_file);
  }
  return absl::OkStatus();
}

}  // namespace paramo
