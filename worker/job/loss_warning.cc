#include "worker/job/loss_warning.h"

#include <cmath>
#include <string>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "common/base/log.h"

namespace paramo {
namespace {

std::string AdviseLowerRate(const JobFile& job, const Sync& sync) {
  std::string advice = "lower optimizer.lr";
  if (!sync.has_rounds() && job.prefetch_staleness > 0) {
    absl::StrAppend(&advice, " or prefetch.staleness");
  } else if (!sync.has_rounds() && job.workers > 1) {
    absl::StrAppend(&advice, ", or set `sync: bsp`");
  }
  return advice;
}

// Further epochs are the usual cause (docs/train/data.md#daily-runs), unless
// the job has kept the best of them.
std::string AdviseOnWorseRun(const JobFile& job, const Sync& sync) {
  if (job.epochs > 1 && !job.keep_best) {
    return absl::StrCat(
        "further epochs probably fit the noise of this run's data, so set "
        "`epochs: 1`, or ",
        job.patience > 0 ? "`early_stopping.keep: best`"
                         : "`early_stopping: {patience: 1, keep: best}`");
  }
  return absl::StrCat(
      AdviseLowerRate(job, sync),
      job.l2 == 0 ? ", or set model.l2, which preserves earlier runs" : "");
}

const char* NameOfLoss(const JobFile& job) {
  return job.example_format.regression ? "RMSE" : "log loss";
}

double ShownLoss(const JobFile& job, double loss) {
  return job.example_format.regression ? std::sqrt(loss) : loss;
}

// A new model starts as the best constant, so its steps have led away from it.
std::string AdviseOnUselessModel(const JobFile& job, const Sync& sync) {
  const ExampleFormat& format = job.example_format;
  std::string advice = AdviseLowerRate(job, sync);
  if (format.numeric_fields() > 0 && format.scaling == Scaling::kNone) {
    advice = absl::StrCat(
        "if features have large values, train a new model with `data.scaling: "
        "standard`, or else ",
        advice);
  }
  if (format.earlier != nullptr) {
    advice = absl::StrCat(
        "check whether the labels or units of this data differ from those of "
        "the earlier runs; otherwise ",
        advice);
  }
  if (job.epochs > 1 && !job.keep_best) {
    advice += ". If earlier epochs were better, raise model.l2 or lower epochs";
  }
  if (!job.test_file.empty()) {
    advice += ". Also check that data.test_file resembles the training data";
  }
  return advice;
}

}  // namespace

absl::Status CheckBetterThanConstant(const JobFile& job, const Sync& sync,
                                     const Evaluation& held_out) {
  const bool has_failed =
      held_out.is_worse_than_training_mean || std::isinf(held_out.loss);
  if (!has_failed && !held_out.is_worse_than_constant) return absl::OkStatus();
  const std::string problem = absl::StrFormat(
      "the model is worse than a constant prediction (held-out %s %.4g against "
      "%.4g)",
      NameOfLoss(job), ShownLoss(job, held_out.loss),
      ShownLoss(job, held_out.constant_loss));
  // A sudden change of the labels can leave a sound model behind for a day.
  const bool may_accept = job.release.is_set() && std::isfinite(held_out.loss);
  if (has_failed && may_accept && !job.release.accepted_day.empty()) {
    LogWarning("%s, but the day is accepted", problem);
    return absl::OkStatus();
  }
  if (has_failed) {
    const std::string day = job.release.day.empty() ? "DAY" : job.release.day;
    return absl::OutOfRangeError(absl::StrCat(
        problem, "; ", AdviseOnUselessModel(job, sync),
        may_accept ? ". If the day is right, repeat it with --accept " + day
                   : ""));
  }
  LogWarning(
      "%s, but not than the mean label of its training data. If the training "
      "data is a sample of one class, correct for that with data.weight",
      problem);
  return absl::OkStatus();
}

void CompareWithStart(const JobFile& job, const Sync& sync,
                      const HeldOutLoss& start, Evaluation& held_out) {
  if (!std::isfinite(start.mean)) return;
  const double before = ShownLoss(job, start.mean);
  held_out.figures.emplace_back(
      job.example_format.regression ? "start_rmse" : "start_log_loss", before);
  const std::string change =
      absl::StrFormat("the held-out %s went from %.4g at the start to %.4g",
                      NameOfLoss(job), before, ShownLoss(job, held_out.loss));
  if (!IsClearlyWorse(start, held_out.loss_in_parts)) {
    LogInfo("%s", change);
    return;
  }
  LogWarning(
      "this run made the model worse: %s; %s. Also check that this run's data "
      "resembles the held-out data. %s",
      change, AdviseOnWorseRun(job, sync),
      job.release.is_set()
          ? "The gate decides whether the rise is too large to promote"
          : "Before the next run, return to the earlier model with `paramo "
            "model resume` or --load-weights");
}

}  // namespace paramo
