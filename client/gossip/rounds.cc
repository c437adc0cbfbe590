#include "client/gossip/rounds.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "absl/strings/str_join.h"
#include "client/gossip/mixing.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"

namespace paramo::gossip {
namespace {

// These bound what a peer's claims can do to the own counters. Honest weights
// add up to the number of peers.
constexpr double kWeightMax = kGossipPeersMax;
constexpr uint64_t kSkippedRoundsMax = uint64_t{1} << 24;
// A peer that only sends would otherwise halve its weight to zero.
constexpr double kWeightMin = 1e-100;

double WeightOf(const Message& message) {
  return std::min(message.header.weight, kWeightMax);
}

}  // namespace

absl::Status Rounds::Join(std::span<float> model) {
  if (own_.header.phase == Phase::kJoining) {  // not so after an interruption
    CopyModel(model);
    roster_.Publish(own_);
    network_.Start(roster_);
    PARAMO_RETURN_IF_ERROR(FindStart());
  }
  // No founder changes its model or fails before all others have fetched it.
  PARAMO_RETURN_IF_ERROR(Meet(Phase::kMixing));
  PARAMO_RETURN_IF_ERROR(start_error_);
  std::ranges::copy(*own_.model, model.begin());
  return absl::OkStatus();
}

absl::Status Rounds::Mix(std::span<float> model) {
  if (!options_.asynchronous) return AverageNeighbours(model);
  PushSum(model);
  return absl::OkStatus();
}

absl::Status Rounds::Finish(std::span<float> model) {
  if (own_.header.phase < Phase::kFinal) {
    // Links keep their order, so all shares have arrived after this.
    PARAMO_RETURN_IF_ERROR(Meet(Phase::kDraining));
    CopyModel(model);
    if (options_.asynchronous) AbsorbShares(*own_.model);
  }
  PARAMO_RETURN_IF_ERROR(Meet(Phase::kFinal));
  return AverageAll(model);
}

GossipState Rounds::state() const {
  GossipState state = roster_.Describe();
  state.clipped = clipped_;
  state.rejected = rejected_;
  state.bytes_sent = network_.bytes_sent();
  return state;
}

absl::Status Rounds::FindStart() {
  while (true) {
    PARAMO_ASSIGN_OR_RETURN(auto source, roster_.AwaitGroup());
    if (!source && options_.check_start) {
      PARAMO_ASSIGN_OR_RETURN(source, CompareFounders());
    }
    if (!source && options_.same_start) source = roster_.Describe().peers[0];
    if (!source || source == network_.address()) return absl::OkStatus();
    PARAMO_ASSIGN_OR_RETURN(const auto fetched, roster_.Fetch(*source));
    if (!fetched) continue;
    if (!IsFinite(*fetched->model)) {
      return absl::DataLossError("the model of " + *source + " is not finite");
    }
    own_.model = fetched->model;
    own_.header.round = fetched->header.round;
    own_.header.step = fetched->header.step;
    return absl::OkStatus();
  }
}

absl::StatusOr<std::optional<std::string>> Rounds::CompareFounders() {
  // Hosts may round the same seeded initializer differently.
  const auto close = [](float a, float b) { return std::abs(a - b) <= 1e-6f; };
  for (const std::string& peer : roster_.Describe().peers) {
    if (peer == network_.address()) continue;
    PARAMO_ASSIGN_OR_RETURN(const auto other, roster_.Fetch(peer));
    if (!other) continue;
    if (other->header.step > 0) return peer;
    if (std::ranges::equal(*own_.model, *other->model, close)) continue;
    start_error_ = absl::FailedPreconditionError(
        "peer " + peer + " starts from different weights");
    break;
  }
  return std::optional<std::string>();
}

// After a partition, the slower side skips rounds, but no steps, to catch up.
Rounds::Neighbours Rounds::StartRound() {
  uint64_t& round = own_.header.round;
  round += leading_round_ > round
               ? std::min(leading_round_ - round, kSkippedRoundsMax)
               : 1;
  leading_round_ = 0;
  ++own_.header.step;
  const Roster::Addresses peers = roster_.Participants(round);
  const size_t size = peers.size();
  const size_t rank =
      std::ranges::find(peers, network_.address()) - peers.begin();
  Neighbours neighbours;
  for (const size_t offset : Offsets(options_.topology, size, round)) {
    neighbours.targets.push_back(peers[(rank + offset) % size]);
    neighbours.sources.push_back(peers[(rank + size - offset) % size]);
  }
  const std::string view = absl::StrJoin(peers, "\n");
  own_.header.view = HashBytes64(view.data(), view.size());
  // Graphs of different views can carry models in one direction only, which
  // erases one side's training. Taking every peer in turn is symmetric.
  if (size > 1 && roster_.Disputes(own_.header.view)) {
    const size_t offset = 1 + own_.header.step % (size - 1);
    neighbours.sources = {peers[(rank + offset) % size]};
  }
  return neighbours;
}

// The own model stands in for one that does not arrive.
absl::Status Rounds::AverageNeighbours(std::span<float> model) {
  const auto [targets, sources] = StartRound();
  CopyModel(model);
  roster_.Publish(own_, targets);
  std::vector<Message> shares;
  for (const std::string& source : sources) {
    PARAMO_ASSIGN_OR_RETURN(shares.emplace_back(), ObtainShare(source));
  }
  for (const Message& share : shares) {
    leading_round_ = std::max(leading_round_, share.header.round);
    if (const auto factor = Screen(*own_.model, share)) {
      MoveToward(*own_.model, *share.model, *factor / (sources.size() + 1),
                 model);
    }
  }
  return absl::OkStatus();
}

// Fetches the source's model if it sent no share and the peers' views differ.
// With equal views, a share is missing only while this peer catches up, and
// fetching the model would shift the mean.
absl::StatusOr<Message> Rounds::ObtainShare(const std::string& source) {
  PARAMO_ASSIGN_OR_RETURN(Message share, roster_.AwaitShare(source));
  if (share.model == nullptr && share.header.round >= own_.header.round &&
      roster_.Disputes(own_.header.view)) {
    PARAMO_ASSIGN_OR_RETURN(const auto other, roster_.Fetch(source));
    if (other && roster_.Disputes(own_.header.view)) share.model = other->model;
  }
  return share;
}

// Skipping a target that has not taken its last share keeps a slow peer from
// collecting all the weight.
void Rounds::PushSum(std::span<float> model) {
  AbsorbShares(model);
  Roster::Addresses targets = StartRound().targets;
  std::erase_if(targets,
                [&](const auto& one) { return !roster_.CanPush(one); });
  double& weight = own_.header.weight;
  weight = std::max(weight / (targets.size() + 1), kWeightMin);
  CopyModel(model);
  roster_.Publish(own_, targets);
}

void Rounds::AbsorbShares(std::span<float> model) {
  for (const Message& share : roster_.TakeShares()) {
    const auto factor = Screen(model, share);
    if (!factor) continue;
    own_.header.weight += WeightOf(share);
    MoveToward(model, *share.model,
               *factor * WeightOf(share) / own_.header.weight, model);
  }
}

// All peers add in the same order, so they get the same bits unless they clip.
absl::Status Rounds::AverageAll(std::span<float> model) {
  const std::vector<float>& own = *own_.model;
  std::vector<double> sum(own.size());
  double total = 0;
  for (const std::string& peer : roster_.Describe().peers) {
    std::optional<Message> other = own_;
    if (peer != network_.address()) {
      PARAMO_ASSIGN_OR_RETURN(other, roster_.Fetch(peer));
    }
    if (!other || other->header.phase < Phase::kFinal) continue;
    const auto factor = Screen(own, *other);
    if (!factor) continue;
    const double weight = options_.asynchronous ? WeightOf(*other) : 1;
    total += weight;
    for (size_t i = 0; i < sum.size(); ++i) {
      sum[i] +=
          weight * (*factor * (*other->model)[i] + (1 - *factor) * own[i]);
    }
  }
  PARAMO_RETURN_IF_ERROR(Meet(Phase::kDone));
  for (size_t i = 0; i < sum.size(); ++i) {
    model[i] = static_cast<float>(sum[i] / total);
  }
  return absl::OkStatus();
}

std::optional<double> Rounds::Screen(std::span<const float> own,
                                     const Message& other) {
  if (other.model == nullptr) return std::nullopt;
  if (!IsFinite(*other.model)) {
    ++rejected_;
    return std::nullopt;
  }
  const double factor = ClipFactor(own, *other.model, options_.clip);
  if (factor < 1) ++clipped_;
  return factor;
}

void Rounds::CopyModel(std::span<const float> model) {
  own_.model = std::make_shared<std::vector<float>>(model.begin(), model.end());
}

absl::Status Rounds::Meet(Phase phase) {
  own_.header.phase = phase;
  roster_.Publish(own_);
  return roster_.AwaitPhase(phase);
}

}  // namespace paramo::gossip
