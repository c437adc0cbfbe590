// The gate's checks of how well a version predicts.
#include <algorithm>
#include <cmath>
#include <optional>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "common/versions/gate.h"
#include "common/versions/gate_checks.h"

namespace paramo::versions {
namespace {

// A loss must rise by this share, and by this many standard errors.
constexpr double kLossRiseMin = 0.05;
constexpr double kLossStandardErrors = 3;
// For metrics that lack a standard error, as those of release 0.10.0 do, and
// for the rise of a reference loss over several days.
constexpr double kLossRiseWithoutError = 0.1;

// A model is too good if its error is this many times below the lowest so far.
// The error is the RMSE, or the share of the pairs that it ranks wrongly.
constexpr double kTooGoodFactor = 2.5;
constexpr double kTooGoodAucGain = 0.05;
constexpr double kAucStandardErrors = 3.5;
constexpr double kRmseExamplesMin = 30;
// For versions that do not count their held-out rows: one row in 20.
constexpr double kTrainedPerHeldOut = 19;

// The losses of single batches are noisy, and more so if there are few.
constexpr double kTrainingLossFactor = 3;
constexpr double kTrainingLossFactorOfFewSteps = 10;
constexpr double kFewSteps = 20;

double LimitOfLoss(double start, std::optional<double> error) {
  return start +
         (error ? std::max(kLossRiseMin * start, kLossStandardErrors * *error)
                : kLossRiseWithoutError * start);
}

// Returns the figure that the bound `key` applies to.
std::optional<double> FindBoundedFigure(const Version& version,
                                        const std::string& key) {
  const bool has_reference = version.metrics.contains(kReferenceLoss);
  const auto figure = [&](const char* reference, const char* held_out) {
    return MetricOf(version, has_reference ? reference : held_out);
  };
  if (key == kMinAuc) return figure(kReferenceAuc, "held_out_auc");
  if (key == kMaxLoss) {
    const auto loss = figure(kReferenceLoss, "held_out_log_loss");
    return loss ? loss : MetricOf(version, "held_out_rmse");
  }
  const auto score = figure(kReferenceMeanScore, "mean_score");
  const auto label = figure(kReferenceMeanLabel, "mean_label");
  if (key != kMaxCalibrationError || !score || !label) return std::nullopt;
  return *score == *label ? 0 : std::abs(*score / *label - 1);
}

bool HaveSameReference(const Version& one, const Version& other) {
  return MetricOf(one, kReferenceExamples) ==
             MetricOf(other, kReferenceExamples) &&
         MetricOf(one, kReferenceMeanLabel) ==
             MetricOf(other, kReferenceMeanLabel);
}

double CountHeldOut(const Version& version) {
  if (version.gate.held_out_examples > 0) return version.gate.held_out_examples;
  return MetricOf(version, kTrainExamples).value_or(0) / kTrainedPerHeldOut;
}

// Returns the variance of the version's measured AUC if the true one is `auc`.
// Source: Hanley, McNeil 1982.
double VarianceOfAuc(const Version& version, double auc) {
  const double examples = CountHeldOut(version);
  const double positives =
      examples * MetricOf(version, "mean_label").value_or(0);
  const double negatives = examples - positives;
  if (positives < 1 || negatives < 1) return INFINITY;
  const double square = auc * auc;
  return (auc - square + (positives - 1) * (auc / (2 - auc) - square) +
          (negatives - 1) * (2 * square / (1 + auc) - square)) /
         (positives * negatives);
}

// Each day counts by its precision.
struct EarlierAuc {
  double mean = 0;
  double best = 0;
  double precision = 0;  // of `mean`, for a model that guesses
};

EarlierAuc SumUpAuc(const EarlierVersions& earlier) {
  EarlierAuc sum;
  for (const Version* other : earlier) {
    const auto auc = MetricOf(*other, "held_out_auc");
    const double precision = 1 / VarianceOfAuc(*other, 0.5);
    if (!auc || precision == 0) continue;
    sum.precision += precision;
    sum.mean += (*auc - sum.mean) * precision / sum.precision;
    sum.best = std::max(sum.best, *auc);
  }
  return sum;
}

std::optional<double> RelativeRmseOf(const Version& version) {
  const auto rmse = MetricOf(version, "held_out_rmse");
  const double deviation = MetricOf(version, kTrainLabelDeviation).value_or(0);
  if (!rmse || deviation <= 0 || CountHeldOut(version) < kRmseExamplesMin) {
    return std::nullopt;
  }
  return *rmse / deviation;
}

// A script may also give its loss only as a metric.
std::optional<TrainingLoss> TrainingLossOf(const Version& version) {
  if (version.gate.training_loss) return version.gate.training_loss;
  const auto loss = MetricOf(version, "loss");
  if (!loss) return std::nullopt;
  return TrainingLoss{.last = *loss, .steps = 1};
}

}  // namespace

Finding CheckBounds(const Version& version, const EarlierVersions&) {
  if (version.gate.bounds.empty()) return std::nullopt;
  for (const auto& [key, bound] : version.gate.bounds) {
    const std::optional<double> figure = FindBoundedFigure(version, key);
    if (figure && (key == kMinAuc ? *figure >= bound : *figure <= bound)) {
      continue;
    }
    return absl::StrFormat(
        "release.gate.%s is %g, and its figure is %s", key, bound,
        figure ? absl::StrFormat("%.4g", *figure) : "unknown");
  }
  return "";
}

Finding CompareWithStart(const Version& version, const EarlierVersions&) {
  const bool is_rmse = !version.metrics.contains("start_log_loss");
  const auto start =
      MetricOf(version, is_rmse ? "start_rmse" : "start_log_loss");
  const auto end =
      MetricOf(version, is_rmse ? "held_out_rmse" : "held_out_log_loss");
  if (!start || !end) return std::nullopt;
  const double limit = LimitOfLoss(*start, MetricOf(version, kLossChangeError));
  if (*end <= limit) return "";
  return absl::StrFormat(
      "its run raised the held-out %s from %.4g to %.4g, and the limit is %.4g",
      is_rmse ? "RMSE" : "log loss", *start, *end, limit);
}

Finding CompareOnReference(const Version& version,
                           const EarlierVersions& earlier) {
  const auto loss = MetricOf(version, kReferenceLoss);
  const auto before = MetricOf(version, kReferenceAliasLoss);
  if (!loss || !before) {
    if (earlier.empty() || earlier.back()->generation == version.generation) {
      return std::nullopt;
    }
    return "it is another generation of the model, and was not compared with "
           "the alias's version on the same rows";
  }
  const auto error = MetricOf(version, kReferenceChangeError);
  if (const double limit = LimitOfLoss(*before, error); *loss > limit) {
    return absl::StrFormat(
        "its loss is %.4g where the alias's version has %.4g on the same rows, "
        "and the limit is %.4g",
        *loss, *before, limit);
  }
  for (const Version* other : earlier) {
    const auto best = MetricOf(*other, kReferenceLoss);
    // A day that does no harm passes, also after an accepted rise.
    if (best && HaveSameReference(version, *other) &&
        *loss > LimitOfLoss(*best, std::nullopt) &&
        *loss > *before + kLossStandardErrors * error.value_or(0)) {
      return absl::StrFormat(
          "the loss on the reference rows has risen from %.4g to %.4g since "
          "version %d",
          *best, *loss, other->number);
    }
  }
  return "";
}

Finding CompareAuc(const Version& version, const EarlierVersions& earlier) {
  const auto auc = MetricOf(version, "held_out_auc");
  const EarlierAuc usual = SumUpAuc(earlier);
  const double variance = VarianceOfAuc(version, usual.mean);
  if (!auc || usual.precision == 0 || std::isinf(variance)) return std::nullopt;
  // The earlier days' variance shrinks with their AUC as this day's does.
  const double error = std::sqrt(
      variance * (1 + 1 / (usual.precision * VarianceOfAuc(version, 0.5))));
  if (std::abs(*auc - usual.mean) <= kAucStandardErrors * error) return "";
  if (*auc > usual.best + kTooGoodAucGain &&
      (1 - *auc) * kTooGoodFactor < 1 - usual.best) {
    return absl::StrFormat(
        "its held-out AUC of %.3f is implausibly far above the best of the "
        "last promoted versions, %.3f; check whether a column reveals the "
        "label",
        *auc, usual.best);
  }
  if (*auc > usual.mean || *auc - 0.5 >= (usual.mean - 0.5) / 2) return "";
  return absl::StrFormat(
      "its held-out AUC of %.3f is nearer to chance than to the %.3f of the "
      "last promoted versions",
      *auc, usual.mean);
}

Finding CompareRmse(const Version& version, const EarlierVersions& earlier) {
  const std::optional<double> rmse = RelativeRmseOf(version);
  double best = INFINITY;
  for (const Version* other : earlier) {
    best = std::min(best, RelativeRmseOf(*other).value_or(INFINITY));
  }
  if (!rmse || std::isinf(best)) return std::nullopt;
  if (*rmse * kTooGoodFactor >= best) return "";
  return absl::StrFormat(
      "its held-out RMSE of %.3g deviations of the label is implausibly far "
      "below the best of the last promoted versions, %.3g; check whether a "
      "column reveals the label",
      *rmse, best);
}

// A ratio means nothing for a loss that is not positive.
Finding CompareTrainingLoss(const Version& version,
                            const EarlierVersions& earlier) {
  const std::optional<TrainingLoss> loss = TrainingLossOf(version);
  if (!loss) return std::nullopt;
  double highest = 0;
  double steps = loss->steps;
  for (const Version* other : earlier) {
    const auto one = TrainingLossOf(*other);
    if (!one) continue;
    highest = std::max({highest, one->first, one->last});
    steps = std::min(steps, one->steps);
  }
  const auto has_risen = [&](double from, double fewest_steps) {
    const double factor = fewest_steps < kFewSteps
                              ? kTrainingLossFactorOfFewSteps
                              : kTrainingLossFactor;
    return from > 0 && loss->last > factor * from;
  };
  if (has_risen(loss->first, loss->steps)) {
    return absl::StrFormat("its run raised the training loss from %.4g to %.4g",
                           loss->first, loss->last);
  }
  if (has_risen(highest, steps)) {
    return absl::StrFormat(
        "its training loss is %.4g, against at most %.4g in the last promoted "
        "versions",
        loss->last, highest);
  }
  return loss->first > 0 || highest > 0 ? Finding("") : std::nullopt;
}

}  // namespace paramo::versions
