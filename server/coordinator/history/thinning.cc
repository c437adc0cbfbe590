#include "server/coordinator/history/thinning.h"

#include <algorithm>
#include <map>
#include <string>
#include <utility>

#include "common/base/limits.h"
#include "paramo/v1/history.pb.h"

namespace paramo {
namespace {

v1::JobPoint MergePoints(const v1::JobPoint& a, const v1::JobPoint& b) {
  // A figure that only one of the points has is kept as it is.
  v1::JobPoint merged = a;
  merged.MergeFrom(b);
  if (a.has_loss() && b.has_loss()) merged.set_loss((a.loss() + b.loss()) / 2);
  if (a.has_steps_per_second() && b.has_steps_per_second()) {
    merged.set_steps_per_second((a.steps_per_second() + b.steps_per_second()) /
                                2);
  }
  if (a.has_examples_per_second() && b.has_examples_per_second()) {
    merged.set_examples_per_second(
        (a.examples_per_second() + b.examples_per_second()) / 2);
  }
  return merged;
}

uint64_t StrideOf(const std::string& name, const v1::Run& run) {
  const auto& strides = run.source().metric_strides();
  const auto found = strides.find(name);
  return found == strides.end() ? 1 : std::max<uint64_t>(found->second, 1);
}

void ApplyStride(const std::string& name, v1::Run& run) {
  const uint64_t stride = StrideOf(name, run);
  auto& all = *run.mutable_metrics();
  uint64_t last = 0;
  for (const v1::RunMetric& metric : all) {
    if (metric.name() == name) last = metric.number();
  }
  const auto is_dropped = [&](const v1::RunMetric& metric) {
    return metric.name() == name && metric.number() != last &&
           (metric.number() - 1) % stride != 0;
  };
  all.erase(std::remove_if(all.begin(), all.end(), is_dropped), all.end());
}

}  // namespace

void HalvePoints(v1::Run& run) {
  auto& points = *run.mutable_points();
  const int count = points.size();
  for (int i = 0; i < count; i += 2) {
    points[i / 2] = MergePoints(points[i], points[std::min(i + 1, count - 1)]);
  }
  points.erase(points.begin() + (count + 1) / 2, points.end());
  v1::RunSource& source = *run.mutable_source();
  source.set_samples_per_point(2 * std::max(source.samples_per_point(), 1U));
}

void AppendMetric(v1::RunMetric metric, v1::Run& run) {
  const auto& all = run.metrics();
  const auto last = std::find_if(all.rbegin(), all.rend(), [&](const auto& x) {
    return x.name() == metric.name();
  });
  metric.set_number(last == all.rend() ? 1 : last->number() + 1);
  const std::string name = metric.name();
  *run.add_metrics() = std::move(metric);
  ApplyStride(name, run);
  while (std::cmp_greater(run.metrics_size(), kRunMetricsMax) &&
         HalveLongestMetric(run)) {
  }
}

bool HalveLongestMetric(v1::Run& run) {
  std::map<std::string, int> counts;
  for (const v1::RunMetric& metric : run.metrics()) ++counts[metric.name()];
  const auto longest = std::ranges::max_element(
      counts, {}, [](const auto& count) { return count.second; });
  if (longest == counts.end() || longest->second <= 2) return false;
  const std::string& name = longest->first;
  const uint64_t stride = 2 * StrideOf(name, run);
  (*run.mutable_source()->mutable_metric_strides())[name] = stride;
  ApplyStride(name, run);
  return true;
}

void NumberMetrics(v1::Run& run) {
  std::map<std::string, uint64_t> last;
  for (v1::RunMetric& metric : *run.mutable_metrics()) {
    uint64_t& number = last[metric.name()];
    number = std::max(number + 1, metric.number());
    metric.set_number(number);
  }
}

}  // namespace paramo
