// The algorithms of one peer: joining, the two kinds of round, and the final
// average.
//
// Push-sum is stochastic gradient push (Assran et al. 2019). The caller's model
// is the estimate z = x / w, and its change between two calls is added to x.
// Unlike in the paper, w has a lower bound and restarts when peers come or go.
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
  Rounds(const GossipOptions& options, Network& network, const Clock& clock)
      : options_(options),
        network_(network),
        roster_(options, network, clock) {}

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
  // Takes the model and the step of `peer`. Returns false if it is gone, as
  // does the next.
  absl::StatusOr<bool> AdoptModel(const std::string& peer);
  absl::StatusOr<bool> AdoptConstants(const std::string& peer);
  // Sets start_error_ if another founder has a different model. Returns a peer
  // that has already started without this one, if any.
  absl::StatusOr<std::optional<std::string>> CompareFounders();
  Neighbours StartRound();
  absl::Status AverageNeighbours(std::span<float> model);
  absl::StatusOr<Message> ObtainShare(const std::string& source);
  void PushSum(std::span<float> model);
  // Returns whether all mixing peers report the same members as this one.
  bool RenewView();
  // Replaces the published model with its mix with the shares and `trained`.
  void AbsorbShares(std::span<const float> trained);
  absl::Status AverageAll(std::span<float> model);
  // Returns the clipping factor of a received model, or nothing to ignore it.
  std::optional<double> Screen(std::span<const float> own,
                               const Message& other);
  void CopyModel(std::span<const float> model);
  void ReadConstants();
  void WriteConstants() const;
  void Log(const std::string& line) const;
  absl::Status Meet(Phase phase);

  const GossipOptions& options_;
  Network& network_;
  Roster roster_;
  Message own_;
  absl::Status start_error_;
  double weight_ = 1;           // of push-sum
  uint64_t leading_round_ = 0;  // of a neighbour that has moved on without us
  std::atomic<uint64_t> clipped_ = 0;
  std::atomic<uint64_t> rejected_ = 0;
};

}  // namespace paramo::gossip
