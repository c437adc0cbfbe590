// The collectives of one generation, as chunked and pipelined ring algorithms.
// Small calls complete within the exchange of offers instead.
// Source: Patarasuk and Yuan 2009. See docs/internals/collectives.md.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <utility>
#include <vector>

#include "absl/status/status.h"
#include "client/collective/mesh.h"
#include "client/collective/offers.h"
#include "client/collective/operation.h"

namespace paramo::collective {

// Owns the links, and a staging buffer as large as the largest call. Destroying
// it fails the peers' calls. Threads: one at a time.
class Ring {
 public:
  // Borrows `waiter`, and adds to `bytes_sent`.
  Ring(Mesh mesh, link::Waiter& waiter, uint64_t& bytes_sent)
      : mesh_(std::move(mesh)), waiter_(waiter), bytes_sent_(bytes_sent) {}

  // Leaves `output` unchanged on failure. After any error but INVALID_ARGUMENT
  // the ring must be destroyed.
  absl::Status Run(const Operation& call, const void* input, void* output);

  // As in Group.
  void set_agreed(bool agreed) { agreed_ = agreed && size() > 1; }
  bool agreed() const { return agreed_; }

 private:
  using Bytes = std::span<const std::byte>;

  // These return the result, which is valid until the next call.
  absl::StatusOr<Bytes> RunCollective(const Operation& call, Bytes input,
                                      void* output);
  absl::StatusOr<Bytes> Combine(std::span<const Offer> offers);
  absl::StatusOr<Bytes> RunPair(const Operation& call, Bytes input);
  absl::StatusOr<Bytes> Gather(Bytes input);
  absl::StatusOr<Bytes> Reduce(const Operation& call, Bytes input,
                               void* output);
  absl::StatusOr<Bytes> Broadcast(Bytes input, uint32_t root);

  std::span<std::byte> Stage(size_t bytes);
  absl::Status Transfer(const link::TransferPlan& plan, link::Peer& to,
                        link::Peer& from);
  absl::Status Circulate(const link::TransferPlan& plan) {
    return Transfer(plan, mesh_.hops[0].to, mesh_.hops[0].from);
  }
  size_t size() const { return mesh_.peers.size(); }

  Mesh mesh_;
  link::Waiter& waiter_;
  uint64_t& bytes_sent_;
  bool agreed_ = false;
  OfferExchange exchange_;
  std::vector<std::byte> staging_;
};

}  // namespace paramo::collective
