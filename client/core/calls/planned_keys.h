// What a KeyPlan points to.
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "client/core/calls/split.h"
#include "client/core/table_handle.h"

namespace paramo::client {

// Immutable. Shared by the copies of a KeyPlan and by calls in flight.
struct PlannedKeys {
  std::shared_ptr<const TableHandle> handle;
  std::vector<uint64_t> keys;     // distinct, in the order they are sent
  std::vector<uint32_t> inverse;  // for each key given, its index in `keys`
  Split split;                    // of `keys`
};

// Takes the split of `keys`. The result has no handle.
PlannedKeys PlanKeys(std::span<const uint64_t> keys, Split split);

}  // namespace paramo::client
