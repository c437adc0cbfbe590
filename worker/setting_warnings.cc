#include "worker/setting_warnings.h"

#include <cstdlib>

#include "common/base/log.h"

namespace paramo {
namespace {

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
  if (predicts) return;
  WarnAboutGpus(options);
  const TableChanges& limits = options.job.row_limits;
  if (options.reference &&
      (limits.admit_after || limits.expire_after_seconds || limits.max_rows)) {
    LogWarning(
        "--reference keeps every row, and ignores admit_after, expire_after "
        "and max_rows under `tables`");
  }
}

}  // namespace paramo
