// A table's rows, memory and traffic, summed over the servers' metrics.
#pragma once

#include <cstdint>
#include <optional>
#include <vector>

#include "common/health/observation.h"

namespace paramo::health {

struct TableUse {
  uint64_t memory_bytes = 0;  // on all replicas
  uint64_t resident_rows = 0;
  uint64_t evicted_rows = 0;
  uint64_t bytes_per_second = 0;   // on all replicas
  std::optional<double> hit_rate;  // empty without recent requests
};

// A server that sent no metrics adds nothing.
TableUse SumTableUse(uint32_t table, const std::vector<Process>& processes);

}  // namespace paramo::health
