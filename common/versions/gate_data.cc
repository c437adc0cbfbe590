// The gate's comparisons of a day's rows with those of the earlier days.
#include <algorithm>
#include <cmath>
#include <optional>
#include <span>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "common/text/unicode.h"
#include "common/versions/gate.h"
#include "common/versions/gate_checks.h"

namespace paramo::versions {
namespace {

// A share may leave the range of the earlier days by this factor. The range of
// less than a week says little about how much the days vary.
constexpr double kShareFactor = 2;
constexpr double kShareFactorInFirstWeek = 3;
constexpr double kShareFactorOverDays = 3;
constexpr size_t kWeekDays = 7;
constexpr double kLabelStandardErrors = 3;

// Fewer values say too little about a column.
constexpr double kColumnValuesMin = 30;
// A column that had values in this share of the rows is not expected to empty.
constexpr double kUsuallyFilled = 0.2;
constexpr double kFilledFactor = 4;
constexpr double kMeanDeviations = 5;
constexpr double kDeviationFactor = 10;
// Numbers this many deviations from 0 are positions, such as times. They may
// move on by any number of deviations, but not by half of their size.
constexpr double kPositionDeviations = 1000;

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

// Returns the day that `day` lies beyond, or nothing if it is within the range.
std::optional<DayLabels> FindExceededDay(const DayLabels& day,
                                         std::span<const DayLabels> earlier) {
  const auto [low, high] = std::ranges::minmax(earlier, {}, &DayLabels::mean);
  if (day.mean < low.mean) return low;
  if (day.mean > high.mean) return high;
  return std::nullopt;
}

// Drops the last days while each went further in the direction of `day`, since
// they widen the range step by step. A leap that was accepted stays.
std::span<const DayLabels> WithoutTrend(const DayLabels& day,
                                        std::span<const DayLabels> earlier) {
  while (earlier.size() > 1) {
    const DayLabels& last = earlier.back();
    const auto before = earlier.first(earlier.size() - 1);
    const auto exceeded = FindExceededDay(last, before);
    if (!exceeded || (last.mean < exceeded->mean) != (day.mean < last.mean) ||
        IsFarFrom(last, *exceeded, kShareFactorOverDays)) {
      break;
    }
    earlier = before;
  }
  return earlier;
}

bool IsFarOutside(const DayLabels& day, std::span<const DayLabels> earlier,
                  double factor) {
  const auto nearest = FindExceededDay(day, earlier);
  return nearest && IsFarFrom(day, *nearest, factor) &&
         DiffersBeyondChance(day, *nearest);
}

std::string DescribeRange(double low, double high) {
  return low == high ? absl::StrFormat("%.3g", low)
                     : absl::StrFormat("%.3g to %.3g", low, high);
}

std::string DescribeLabels(const DayLabels& day,
                           std::span<const DayLabels> earlier) {
  const auto [low, high] = std::ranges::minmax(earlier, {}, &DayLabels::mean);
  return absl::StrFormat(
      "the %s of its training data is %.3g, against %s",
      day.is_regression ? "mean label" : "share of positives", day.mean,
      DescribeRange(low.mean, high.mean));
}

std::string InLastVersions(size_t count) {
  return count == 1
             ? " in the last promoted version"
             : absl::StrCat(" in the last ", count, " promoted versions");
}

// A column such as the weekday is constant within a day, and may be 0.
std::string CompareFilled(const ColumnFigures& day, double examples,
                          const std::vector<ColumnFigures>& earlier) {
  const auto [low, high] =
      std::ranges::minmax(earlier, {}, &ColumnFigures::filled);
  const auto is_constant = [](const ColumnFigures& one) {
    return one.numbers > 0 && one.deviation == 0 && one.filled > 0.9;
  };
  if (low.filled < kUsuallyFilled || low.filled * examples < kColumnValuesMin ||
      day.filled * kFilledFactor >= low.filled ||
      std::ranges::all_of(earlier, is_constant)) {
    return "";
  }
  return absl::StrFormat("is missing or 0 in a share of %.3g, against %s",
                         1 - day.filled,
                         DescribeRange(1 - high.filled, 1 - low.filled));
}

std::string CompareNumbers(const ColumnFigures& day,
                           const std::vector<ColumnFigures>& earlier) {
  const auto is_unknown = [](const ColumnFigures& one) {
    return one.numbers < kColumnValuesMin;
  };
  // The few values of a rare event, such as rain, vary too much between days.
  if (is_unknown(day) || std::ranges::any_of(earlier, is_unknown)) return "";
  const auto [low, high] =
      std::ranges::minmax(earlier, {}, &ColumnFigures::mean);
  const auto [narrow, wide] =
      std::ranges::minmax(earlier, {}, &ColumnFigures::deviation);
  if (wide.deviation == 0) return "";
  const double gap = std::max(low.mean - day.mean, day.mean - high.mean);
  const double size = std::abs(earlier.back().mean);
  if (size > kPositionDeviations * wide.deviation && gap < size / 2) return "";
  const double width = high.mean - low.mean;
  if (gap <= kMeanDeviations * wide.deviation + width &&
      day.deviation <= kDeviationFactor * wide.deviation &&
      day.deviation >= narrow.deviation / kDeviationFactor) {
    return "";
  }
  return absl::StrFormat(
      "has a mean of %.3g and a standard deviation of %.3g, against %s and %s",
      day.mean, day.deviation, DescribeRange(low.mean, high.mean),
      DescribeRange(narrow.deviation, wide.deviation));
}

}  // namespace

Finding CompareLabels(const Version& version, const EarlierVersions& earlier) {
  const std::optional<DayLabels> day = DayLabelsOf(version);
  if (!day) return std::nullopt;
  std::vector<DayLabels> days;
  for (const Version* other : earlier) {
    const auto one = DayLabelsOf(*other);
    if (one && one->is_regression == day->is_regression) days.push_back(*one);
  }
  if (days.empty()) return std::nullopt;
  const double factor =
      days.size() < kWeekDays ? kShareFactorInFirstWeek : kShareFactor;
  if (IsFarOutside(*day, days, factor)) {
    return DescribeLabels(*day, days) + InLastVersions(days.size());
  }
  const auto before = WithoutTrend(*day, days);
  const auto nearest = FindExceededDay(*day, days);
  if (!nearest || !DiffersBeyondChance(*day, *nearest) ||
      !IsFarOutside(*day, before, kShareFactorOverDays)) {
    return "";
  }
  return absl::StrCat(DescribeLabels(*day, before), " before a trend of ",
                      days.size() - before.size() + 1, " days");
}

Finding CompareColumns(const Version& version, const EarlierVersions& earlier) {
  const double examples = MetricOf(version, kTrainExamples).value_or(0);
  Finding finding;
  for (const auto& [name, day] : version.gate.columns) {
    std::vector<ColumnFigures> days;
    for (const Version* other : earlier) {
      const auto found = other->gate.columns.find(name);
      if (found != other->gate.columns.end()) days.push_back(found->second);
    }
    if (days.empty()) continue;
    finding = CompareFilled(day, examples, days);
    if (finding->empty()) finding = CompareNumbers(day, days);
    if (finding->empty()) continue;
    return absl::StrCat("column ", Quoted(name), " ", *finding,
                        InLastVersions(days.size()));
  }
  return finding;
}

}  // namespace paramo::versions
