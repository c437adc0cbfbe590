// Halves the resolution of a run's curves.
#pragma once

namespace paramo {
namespace v1 {
class Run;
}

// Merges neighbouring points. A merged point has the means of both, and the
// time and totals of the later one.
void HalvePoints(v1::Run& run);

// Drops every second value of each metric, but keeps its first and its last
// value. Returns whether it dropped any.
bool HalveMetrics(v1::Run& run);

}  // namespace paramo
