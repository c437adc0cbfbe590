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

// Collectives have links of their own, so that a rank that has entered one does
// not disturb a neighbour's send or receive.
struct Mesh {
  // The links to a rank further along the ring, and from one as far back.
  struct Hop {
    link::Peer to;
    link::Peer from;
  };

  // Every rank calls this. Connections from other generations are dropped.
  // Errors: ABORTED  a peer is unreachable; those of Waiter::Wait
  static absl::StatusOr<Mesh> Connect(const Topology& topology,
                                      link::Endpoint& endpoint,
                                      link::Waiter& waiter);

  uint32_t rank = 0;
  std::vector<link::Peer> peers;  // by rank; no link at this rank's index
  // Hop i spans 2^i ranks, so hop 0 is the ring. A group of one has only that
  // hop, without links.
  std::vector<Hop> hops;
};

}  // namespace paramo::collective
