// The metrics of a server's data streams.
#pragma once

#include "common/metrics/metrics.h"

namespace paramo {

// Streams open, and those that the server ended before their clients did.
struct StreamCounters {
  explicit StreamCounters(MetricsRegistry& registry);

  Gauge& open;
  Counter& refused;        // by the handler, or what it says of shared memory
  Counter& unsent_bytes;   // replies piled up
  Counter& write_timeout;  // a reply was not taken
  Counter& damaged;        // a request was not what its seal says
};

}  // namespace paramo
