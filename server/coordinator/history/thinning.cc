#include "server/coordinator/history/thinning.h"

#include <algorithm>
#include <map>
#include <string>
#include <utility>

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

bool HalveMetrics(v1::Run& run) {
  std::map<std::string, int> counts;
  for (const v1::RunMetric& metric : run.metrics()) ++counts[metric.name()];
  google::protobuf::RepeatedPtrField<v1::RunMetric> all;
  all.Swap(run.mutable_metrics());
  std::map<std::string, int> seen;
  for (v1::RunMetric& metric : all) {
    const int index = seen[metric.name()]++;
    if (index % 2 == 0 || index + 1 == counts[metric.name()]) {
      *run.add_metrics() = std::move(metric);
    }
  }
  return run.metrics_size() < all.size();
}

}  // namespace paramo
