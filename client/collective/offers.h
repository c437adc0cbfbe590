// Gathers the calls of all ranks, with their small payloads, in ceil(log2 n)
// hops. Source: Bruck et al. 1997. See docs/internals/collectives.md.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "absl/status/statusor.h"
#include "client/collective/mesh.h"
#include "client/collective/operation.h"
#include "common/link/transfer.h"

namespace paramo::collective {

// A rank forwards n - 1 payloads where the ring takes 2 (n - 1) hops. At
// 10 Gbit/s a payload of this size takes 13 us, and a hop takes 30 us or more.
inline constexpr size_t kOfferPayloadBytes = 16 << 10;

// One rank's part in a collective.
struct Offer {
  Operation call;
  bool in_place = false;
  std::span<const std::byte> payload = {};  // at most kOfferPayloadBytes
};

// Owns the memory of the gathered offers. Threads: one at a time.
class OfferExchange {
 public:
  // Returns the offers in rank order. Their payloads are aligned to 8 bytes,
  // and valid until the next call. The ranks' offers may differ in any way.
  // Errors: INTERNAL  a peer's message is malformed; those of link::Transfer
  absl::StatusOr<std::vector<Offer>> Gather(const Offer& own, Mesh& mesh,
                                            link::Waiter& waiter,
                                            uint64_t& bytes_sent);

 private:
  // Sends the first `count` offers, and appends as many.
  absl::Status Swap(size_t count, link::Peer& to, link::Peer& from,
                    link::Waiter& waiter);
  // Adds the offers in `message`. Returns false if it is malformed.
  bool Append(std::span<const std::byte> message);

  // Room for a message's length, then the offers of this rank and of those
  // before it on the ring, nearest first.
  std::vector<std::byte> held_;
  std::vector<size_t> bounds_;  // offer i is at [bounds_[i], bounds_[i + 1])
  std::vector<std::byte> incoming_;
};

}  // namespace paramo::collective
