// Halves the resolution of a run's curves.
#pragma once

namespace paramo {
namespace v1 {
class Run;
class RunMetric;
}  // namespace v1

// Merges neighbouring points. A merged point has the means of both, and the
// time and totals of the later one.
void HalvePoints(v1::Run& run);

// Of the values of a metric, a run keeps the first, every stride-th one after
// it, and the last. Each metric has its own stride, so that a frequent metric
// does not displace a rare one.

// Adds the newest value of a metric, and stays within kRunMetricsMax values.
void AppendMetric(v1::RunMetric metric, v1::Run& run);

// Doubles the stride of the metric with the most values. Returns false if no
// metric has more than its first and its last value.
bool HalveLongestMetric(v1::Run& run);

// Numbers the values of a run that was stored without numbers.
void NumberMetrics(v1::Run& run);

}  // namespace paramo
