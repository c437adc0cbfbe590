// Estimates how many rows a new expiry or row limit would delete at once.
#pragma once

#include <cstdint>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"

namespace paramo::model {

// A limit of 0 deletes nothing.
struct RowLimits {
  uint32_t expire_after_seconds = 0;
  uint64_t max_rows = 0;

  bool is_unlimited() const {
    return expire_after_seconds == 0 && max_rows == 0;
  }
  // Returns these limits without those that `old` already enforces.
  RowLimits TighterThan(const RowLimits& old) const;
};

struct LimitEffect {
  uint64_t rows = 0;
  uint64_t deleted = 0;

  // Such a change needs the user's consent.
  bool deletes_most() const { return deleted > rows / 2; }
};

// Cost:   lists all keys, and reads a few thousand rows for an expiry.
// Errors: those of the cluster
absl::StatusOr<LimitEffect> EstimateLimitEffect(Cluster& cluster,
                                                const Table& table,
                                                const RowLimits& limits);

}  // namespace paramo::model
