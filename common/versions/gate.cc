#include "common/versions/gate.h"

#include <algorithm>
#include <cmath>
#include <optional>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"

namespace paramo::versions {
namespace {

// docs/internals/benchmarks.md#the-gate measures these limits.
// A loss must rise by this share, and by this many standard errors.
constexpr double kLossRiseMin = 0.05;
constexpr double kLossStandardErrors = 3;
// For metrics that lack a standard error, as those of release 0.10.0 do.
constexpr double kLossRiseWithoutError = 0.1;

// Two weeks include each weekday twice. The recent list has that many versions.
constexpr size_t kEarlierDaysMax = 14;
// A share may leave the range of the earlier days by this factor. The range of
// less than a week says little about how much the days vary.
constexpr double kShareFactor = 2;
constexpr double kShareFactorInFirstWeek = 3;
constexpr size_t kWeekDays = 7;
constexpr double kLabelStandardErrors = 3;

std::optional<double> MetricOf(const Version& version, const char* name) {
  const auto found = version.metrics.find(name);
  if (found == version.metrics.end()) return std::nullopt;
  return found->second;
}

// Returns the reason to refuse the version, or "".
std::string CompareLosses(const Version& version, const char* loss,
                          const char* start_name, const char* end_name) {
  const auto start = MetricOf(version, start_name);
  const auto end = MetricOf(version, end_name);
  if (!start || !end) return "";
  const auto error = MetricOf(version, kLossChangeError);
  const double allowed =
      error ? std::max(kLossRiseMin * *start, kLossStandardErrors * *error)
            : kLossRiseWithoutError * *start;
  if (*end <= *start + allowed) return "";
  return absl::StrFormat(
      "its run raised the held-out %s from %.4g to %.4g, and the limit is %.4g",
      loss, *start, *end, *start + allowed);
}

struct DayLabels {
  double examples = 0;
  double mean = 0;
  double deviation = 0;
  bool is_regression = false;
};

std::optional<DayLabels> DayLabelsOf(const Version& version) {
  const auto examples = MetricOf(version, kTrainExamples);
  const auto mean = MetricOf(version, kTrainMeanLabel);
  if (!examples || !mean) return std::nullopt;
  const auto deviation = MetricOf(version, kTrainLabelDeviation);
  return DayLabels{*examples, *mean,
                   deviation.value_or(std::sqrt(*mean * (1 - *mean))),
                   deviation.has_value()};
}

// `stack` has the alias's versions, oldest first.
std::vector<DayLabels> ListEarlierDays(const VersionList& list,
                                       const std::vector<uint64_t>& stack,
                                       bool is_regression) {
  std::vector<DayLabels> days;
  const size_t first = stack.size() - std::min(stack.size(), kEarlierDaysMax);
  for (size_t i = first; i < stack.size(); ++i) {
    const auto day = DayLabelsOf(list.versions.at(stack[i]));
    if (day && day->is_regression == is_regression) days.push_back(*day);
  }
  return days;
}

// By chance, both days would have the variance of all their labels together.
bool DiffersBeyondChance(const DayLabels& day, const DayLabels& other) {
  const double share = day.examples / (day.examples + other.examples);
  const double gap = day.mean - other.mean;
  const double variance = share * day.deviation * day.deviation +
                          (1 - share) * other.deviation * other.deviation +
                          share * (1 - share) * gap * gap;
  const double error =
      std::sqrt(variance * (1 / day.examples + 1 / other.examples));
  return std::abs(gap) > kLabelStandardErrors * error;
}

// A regression's mean may be near zero, so its ratio means nothing.
bool IsFarFrom(const DayLabels& day, const DayLabels& other, double factor) {
  const auto [low, high] = std::minmax(day.mean, other.mean);
  if (day.is_regression) {
    return high - low > std::min(day.deviation, other.deviation);
  }
  return high > factor * low || 1 - low > factor * (1 - high);
}

// Returns the reason to refuse the version, or "".
std::string CompareLabels(const VersionList& list,
                          const std::vector<uint64_t>& stack,
                          const Version& version) {
  const std::optional<DayLabels> day = DayLabelsOf(version);
  if (!day) return "";
  const auto earlier = ListEarlierDays(list, stack, day->is_regression);
  if (earlier.empty()) return "";
  const auto [low, high] = std::ranges::minmax(earlier, {}, &DayLabels::mean);
  if (low.mean <= day->mean && day->mean <= high.mean) return "";
  const DayLabels& nearest = day->mean < low.mean ? low : high;
  const double factor =
      earlier.size() < kWeekDays ? kShareFactorInFirstWeek : kShareFactor;
  if (!IsFarFrom(*day, nearest, factor) ||
      !DiffersBeyondChance(*day, nearest)) {
    return "";
  }
  return absl::StrFormat(
      "the %s of its training data is %.3g, against %s",
      day->is_regression ? "mean label" : "share of positives", day->mean,
      earlier.size() == 1
          ? absl::StrFormat("%.3g in the last promoted version", low.mean)
          : absl::StrFormat("%.3g to %.3g in the last %d promoted versions",
                            low.mean, high.mean, earlier.size()));
}

}  // namespace

absl::Status CheckGate(const VersionList& list, const std::string& alias,
                       const Version& version) {
  const auto found = list.aliases.find(alias);
  const std::vector<uint64_t> stack =
      found == list.aliases.end() ? std::vector<uint64_t>() : found->second;
  if (std::ranges::contains(stack, version.number)) return absl::OkStatus();
  std::string reason = CompareLabels(list, stack, version);
  if (reason.empty()) {
    reason = CompareLosses(version, "log loss", "start_log_loss",
                           "held_out_log_loss");
  }
  if (reason.empty()) {
    reason = CompareLosses(version, "RMSE", "start_rmse", "held_out_rmse");
  }
  if (reason.empty()) return absl::OkStatus();
  return absl::FailedPreconditionError(absl::StrCat(
      "version ", version.number, " is not promoted to ", alias, ", because ",
      reason,
      "; to promote it anyway, use `paramo model promote` with --force, or "
      "force=True in Python"));
}

}  // namespace paramo::versions
