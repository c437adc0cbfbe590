// How many rows a cluster stores, and how much memory its servers use.
#pragma once

#include <cstdint>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "client/core/control/control.h"

namespace paramo::cli {

struct Footprint {
  uint64_t rows = 0;       // of all tables, counting one replica of each shard
  uint64_t row_bytes = 0;  // memory of those rows and their indexes
  uint64_t server_bytes_max = 0;  // the largest resident memory of a server
};

// Queries every server that is up; `timeout` applies to each call.
// Errors: those of the calls.
absl::StatusOr<Footprint> FetchFootprint(client::Control& control,
                                         absl::Duration timeout);

}  // namespace paramo::cli
