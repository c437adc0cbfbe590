// The algorithms of one peer: joining, the two kinds of round, and the final
// average.
//
// Push-sum follows Kempe, Dobra, Gehrke 2003, but keeps the estimate x / w
// instead of x, as in Blot et al. 2016. The optimizer updates that estimate, so
// a small weight does not magnify its steps.
#pragma once

#include <atomic>
#include <optional>
#include <span>
#include <string>

#include "client/gossip/roster.h"

namespace paramo::gossip {

// Implements the calls of the same names in paramo/gossip.h for a valid model.
// Borrows its arguments. Threads: as Gossip.
class Rounds {
 public:
  Rounds(const GossipOptions& options, Network& network)
      : options_(options), network_(network), roster_(options, network) {}

  absl::Status Join(std::span<float> model);
  absl::Status Mix(std::span<float> model);
  absl::Status Finish(std::span<float> model);
  GossipState state() const;

 private:
  struct Neighbours {
    Roster::Addresses targets;
    Roster::Addresses sources;
  };

  absl::Status FindStart();
  // Sets start_error_ if another founder has a different model. Returns a peer
  // that has already started without this one, if any.
  absl::StatusOr<std::optional<std::string>> CompareFounders();
  Neighbours StartRound();
  absl::Status AverageNeighbours(std::span<float> model);
  absl::StatusOr<Message> ObtainShare(const std::string& source);
  void PushSum(std::span<float> model);
  void AbsorbShares(std::span<float> model);
  absl::Status AverageAll(std::span<float> model);
  // Returns the clipping factor of a received model, or nothing to ignore it.
  std::optional<double> Screen(std::span<const float> own,
                               const Message& other);
  void CopyModel(std::span<const float> model);
  absl::Status Meet(Phase phase);

  const GossipOptions& options_;
  Network& network_;
  Roster roster_;
  Message own_;
  absl::Status start_error_;
  uint64_t leading_round_ = 0;  // of a neighbour that has moved on without us
  std::atomic<uint64_t> clipped_ = 0;
  std::atomic<uint64_t> rejected_ = 0;
};

}  // namespace paramo::gossip
