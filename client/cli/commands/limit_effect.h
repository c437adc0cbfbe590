// Estimates how many rows a new expiry or row limit would delete at once.
#pragma once

#include <cstdint>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"

namespace paramo::cli {

// A limit of 0 deletes nothing.
struct NewRowLimits {
  uint32_t expire_after_seconds = 0;
  uint64_t max_rows = 0;
};

struct LimitEffect {
  uint64_t rows = 0;
  uint64_t deleted = 0;
};

// Cost:   lists all keys, and reads a few thousand rows for an expiry.
// Errors: those of the cluster
absl::StatusOr<LimitEffect> EstimateLimitEffect(Cluster& cluster,
                                                const Table& table,
                                                const NewRowLimits& limits);

}  // namespace paramo::cli
