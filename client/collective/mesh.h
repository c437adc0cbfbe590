// The links of one rank in one generation.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/link/tcp.h"
#include "common/link/transfer.h"

namespace paramo::collective {

struct Topology {
  uint64_t token = 0;  // the same on all ranks, and unique to the generation
  uint32_t rank = 0;
  std::vector<std::string> addresses;  // by rank
};

// The ring has links of its own, so that a rank that has entered a collective
// does not disturb a neighbour's send or receive.
struct Mesh {
  // Every rank calls this. Connections from other generations are dropped.
  // Errors: ABORTED  a peer is unreachable; those of Waiter::Wait
  static absl::StatusOr<Mesh> Connect(const Topology& topology,
                                      link::Endpoint& endpoint,
                                      link::Waiter& waiter);

  uint32_t rank = 0;
  std::vector<link::Peer> peers;  // by rank; no link at this rank's index
  link::Peer next;                // no links in a group of one
  link::Peer previous;
};

}  // namespace paramo::collective
