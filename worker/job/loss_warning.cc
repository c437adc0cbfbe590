#include "worker/job/loss_warning.h"

#include <cmath>
#include <string>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"

namespace paramo {

void WarnIfWorseThanConstant(const JobFile& job, const Sync& sync,
                             const Evaluation& held_out) {
  if (!held_out.is_worse_than_constant) return;
  const ExampleFormat& format = job.example_format;
  std::string advice = "lower optimizer.lr";
  if (!sync.has_rounds() && job.workers > 1) {
    absl::StrAppend(&advice, ", or set ",
                    job.version < 2 ? "`version: 2` or " : "", "`sync: bsp`");
  }
  if (format.numeric_fields() > 0 && format.scaling == Scaling::kNone) {
    advice += ". If features have large values, set `data.scaling: standard`";
  }
  if (job.epochs > 1 && !job.keep_best) {
    advice += ". If earlier epochs were better, raise model.l2 or lower epochs";
  }
  const auto shown = [&](double loss) {
    return format.regression ? std::sqrt(loss) : loss;
  };
  LogWarning(
      "the model is worse than a constant prediction (held-out %s %.4g against "
      "%.4g); %s",
      format.regression ? "RMSE" : "log loss", shown(held_out.loss),
      shown(held_out.constant_loss), advice);
}

}  // namespace paramo
