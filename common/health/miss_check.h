// The check that says when evicted rows set the pace of training.
#pragma once

#include <string>
#include <vector>

#include "common/health/findings.h"

namespace paramo::health {

// Names the servers that read evicted rows most of the time, and the memory
// that would help. Empty if there is no such server.
std::string DescribeMisses(const std::vector<Process>& processes);

// The verdict is always good, because tables beyond memory are a normal use.
Result EvictedRows(const Observation& seen);

}  // namespace paramo::health
