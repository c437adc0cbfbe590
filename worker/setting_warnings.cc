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
  WarnAboutFiles("data.file", options.job.data_file);
  WarnAboutFiles("data.test_file", options.job.test_file);
  if (options.job.keep_is_default && !options.record_schema) {
    LogWarning(
        "early_stopping.keep: the job keeps the model of the best epoch, but "
        "release 0.3.0 kept the last; set `keep: best` or `keep: last`");
  }
}

}  // namespace paramo
