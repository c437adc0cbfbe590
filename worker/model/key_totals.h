// The uses of all keys, for a process that holds the whole model in memory.
#pragma once

#include <cstdint>

#include "absl/container/flat_hash_map.h"
#include "absl/status/statusor.h"
#include "worker/data/dataset.h"

namespace paramo {

using KeyTotals = absl::flat_hash_map<uint64_t, double>;

// Errors: those of `train` and of PhaseProgress.
absl::StatusOr<KeyTotals> CountKeyTotals(const Dataset& train);

}  // namespace paramo
