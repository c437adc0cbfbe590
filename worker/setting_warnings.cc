#include "worker/setting_warnings.h"

#include <cstdlib>
#include <string>

#include "common/base/log.h"
#include "worker/data/files/byte_source.h"

namespace paramo {
namespace {

void WarnAboutFiles(const char* setting, const std::string& patterns) {
  if (patterns.empty()) return;
  for (const std::string& warning : ReviewDataFiles(patterns)) {
    LogWarning("%s: %s", setting, warning);
  }
}

void WarnAboutVersion(const WorkerOptions& options) {
  const JobFile& job = options.job;
  if (job.version >= 2 || job.strategy == Strategy::kFederated) return;
  if (job.strategy == Strategy::kPs && !job.sync.has_rounds() &&
      job.workers > 1 && !options.reference) {
    LogWarning(
        "version: under sync %s, each of the %d workers takes a full step "
        "with a stale gradient, which can ruin the model; train a new model "
        "with `version: 3` and the optimizer.lr that suits one worker",
        job.sync.ToString(), job.workers);
  }
  if (job.rule == "ftrl" && job.global_batch > 1) {
    LogWarning(
        "version: ftrl gets the mean gradient of a batch, so optimizer.beta, "
        "l1 and l2 are up to %d times stronger than in the FTRL paper; train a "
        "new model with `version: 3` to give them their usual meaning",
        job.global_batch);
  }
}

// docs/internals/gpu.md has the counts behind this advice.
void WarnAboutGpus(const WorkerOptions& options) {
  const size_t gpus = options.device.ordinals.size();
  if (gpus < 2 || options.job.dense() || options.reference) return;
  LogWarning(
      "--device: each of the %d GPUs receives all rows of a step, and one "
      "thread launches their kernels in turn, which can be slower than one "
      "GPU; for a sparse model, start a worker for each GPU, as with `--device "
      "cuda:0` and `--device cuda:1`, and raise `workers` in the job file",
      gpus);
}

}  // namespace

void WarnAboutSettings(const WorkerOptions& options) {
  const bool predicts = !options.predict_file.empty();
  // The variable may be set for other programs.
  if (!options.trace_dir.empty() && (predicts || options.reference) &&
      std::getenv("PARAMO_TRACE_DIR") == nullptr) {
    LogWarning("--trace-dir: --reference and --predict write no trace");
  }
  if (predicts) {
    WarnAboutFiles("--predict", options.predict_file);
    return;
  }
  if (!options.record_schema) WarnAboutVersion(options);
  WarnAboutGpus(options);
  WarnAboutFiles("data.file", options.job.data_file);
  WarnAboutFiles("data.test_file", options.job.test_file);
  const TableChanges& limits = options.job.row_limits;
  if (options.reference &&
      (limits.admit_after || limits.expire_after_seconds || limits.max_rows)) {
    LogWarning(
        "--reference keeps every row, and ignores admit_after, expire_after "
        "and max_rows under `tables`");
  }
  if (options.job.keep_is_default && !options.record_schema) {
    LogWarning(
        "early_stopping.keep: the job keeps the model of the best epoch, but "
        "release 0.3.0 kept the last; set `keep: best` or `keep: last`");
  }
}

}  // namespace paramo
