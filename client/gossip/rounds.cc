#include "client/gossip/rounds.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <utility>

#include "absl/strings/str_cat.h"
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
// A step moves the model by 1 / weight times its size. Without a bound, a peer
// that only sends would halve its weight in every round, and diverge.
constexpr double kWeightMin = 1.0 / 3;
constexpr double kShareMin = 1.0 / 32;  // less is not worth a transfer
constexpr double kSeedWeight = 2;

uint64_t ViewOf(const Roster::Addresses& peers) {
  const std::string view = absl::StrJoin(peers, "\n");
  return HashBytes64(view.data(), view.size());
}

double WeightOf(const Message& message) {
  return std::min(message.header.weight, kWeightMax);
}

}  // namespace

absl::Status Rounds::Join(std::span<float> model) {
  if (own_.header.phase == Phase::kJoining) {  // not so after an interruption
    CopyModel(model);
    ReadConstants();
    own_.header.step = options_.step;
    if (options_.seeds.empty() || options_.seeds[0] == network_.address()) {
      own_.header.weight = kSeedWeight;
    }
    roster_.Publish(own_);
    network_.Start(roster_);
    PARAMO_RETURN_IF_ERROR(FindStart());
  }
  // No founder changes its model or fails before all others have fetched it.
  PARAMO_RETURN_IF_ERROR(Meet(Phase::kMixing));
  PARAMO_RETURN_IF_ERROR(start_error_);
  std::ranges::copy(*own_.model, model.begin());
  WriteConstants();
  return absl::OkStatus();
}

absl::Status Rounds::Mix(std::span<float> model) {
  ReadConstants();
  if (!options_.asynchronous) return AverageNeighbours(model);
  PushSum(model);
  return absl::OkStatus();
}

absl::Status Rounds::Finish(std::span<float> model) {
  if (own_.header.phase < Phase::kFinal) {
    // Links keep their order, so all shares have arrived after this.
    PARAMO_RETURN_IF_ERROR(Meet(Phase::kDraining));
    ReadConstants();
    if (options_.asynchronous) {
      RenewView();
      AbsorbShares(model);
    } else {
      CopyModel(model);
    }
    own_.header.weight = weight_;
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
  for (bool done = false; !done;) {
    PARAMO_ASSIGN_OR_RETURN(auto source, roster_.AwaitGroup());
    const auto [leader, lead] = roster_.FindLeader();
    if (!source && lead.step > own_.header.step) source = leader;
    if (!source && options_.check_start) {
      PARAMO_ASSIGN_OR_RETURN(source, CompareFounders());
    }
    if (!source && options_.same_start) source = leader;
    const auto brought = own_.model;
    PARAMO_ASSIGN_OR_RETURN(done,
                            AdoptModel(source.value_or(network_.address())));
    if (!done) continue;
    if (own_.header.step < options_.step) {
      Log(absl::StrCat("the group is already running at step ",
                       own_.header.step,
                       "; dropping this peer's model of step ", options_.step));
    } else if (source == leader && lead.step == 0 &&
               lead.weight != kSeedWeight && *brought != *own_.model) {
      Log("the peers' models differ, and none is from a seed or has a step; "
          "starting from that of " +
          leader + ". A peer that loaded a checkpoint must pass its `step`");
    }
    PARAMO_ASSIGN_OR_RETURN(done, AdoptConstants(source.value_or(leader)));
  }
  return absl::OkStatus();
}

absl::StatusOr<bool> Rounds::AdoptModel(const std::string& peer) {
  if (peer == network_.address()) return true;
  PARAMO_ASSIGN_OR_RETURN(const auto fetched, roster_.Fetch(peer));
  if (!fetched) return false;
  if (!IsFinite(*fetched->model)) {
    return absl::DataLossError("the model of " + peer + " is not finite");
  }
  own_.model = fetched->model;
  own_.header.round = fetched->header.round;
  own_.header.step = fetched->header.step;
  return true;
}

absl::StatusOr<bool> Rounds::AdoptConstants(const std::string& peer) {
  if (peer == network_.address() || options_.constants.empty()) return true;
  PARAMO_ASSIGN_OR_RETURN(const auto fetched,
                          roster_.Fetch(peer, Kind::kConstants));
  if (fetched) own_.constants = fetched->model;
  return fetched.has_value();
}

absl::StatusOr<std::optional<std::string>> Rounds::CompareFounders() {
  // Hosts may round the same seeded initializer differently.
  const auto close = [](float a, float b) { return std::abs(a - b) <= 1e-6f; };
  for (const std::string& peer : roster_.Describe().peers) {
    if (peer == network_.address()) continue;
    PARAMO_ASSIGN_OR_RETURN(const auto other, roster_.Fetch(peer));
    if (!other || other->header.step < own_.header.step) continue;
    if (other->header.step > own_.header.step) return peer;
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
  if (options_.asynchronous) return neighbours;
  own_.header.view = ViewOf(peers);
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
  const bool agreed = RenewView();
  AbsorbShares(model);
  std::ranges::copy(*own_.model, model.begin());
  Roster::Addresses targets = StartRound().targets;
  std::erase_if(targets,
                [&](const auto& one) { return !roster_.CanPush(one); });
  const double spare =
      weight_ - std::max(weight_ / (targets.size() + 1), kWeightMin);
  if (spare < kShareMin) {
    targets.clear();
  } else {
    own_.header.weight = spare / targets.size();
    if (agreed) weight_ -= spare;
  }
  roster_.Publish(own_, targets, agreed ? Kind::kShare : Kind::kOffer);
}

// The weights must add up to the number of peers, or their ratio to it would
// scale the learning rate. A lost peer takes weight with it, so all restart at
// 1 with each view, and move weight again only when all have done so.
bool Rounds::RenewView() {
  const uint64_t view = ViewOf(roster_.Describe().peers);
  const bool agreed = !roster_.Disputes(view);
  if (std::exchange(own_.header.view, view) != view || !agreed) weight_ = 1;
  return agreed;
}

void Rounds::AbsorbShares(std::span<const float> trained) {
  const auto before = own_.model;
  CopyModel(trained);
  const std::span<float> model = *own_.model;
  // A magnified change could make a variance negative, so statistics are only
  // averaged.
  const auto parameters = model.first(model.size() - options_.statistics);
  std::copy_n(before->begin(), parameters.size(), parameters.begin());
  for (const Message& share : roster_.TakeShares()) {
    const auto factor = Screen(model, share);
    if (!factor) continue;
    const double total = weight_ + WeightOf(share);
    MoveToward(model, *share.model, *factor * WeightOf(share) / total, model);
    if (share.header.kind == Kind::kShare &&
        share.header.view == own_.header.view) {
      weight_ = total;
    }
  }
  AddChange(*before, trained, 1 / weight_, parameters);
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
    // Constants cannot be clipped, so a peer that clips keeps its own.
    if (total == 0 && options_.clip == 0) {
      PARAMO_RETURN_IF_ERROR(AdoptConstants(peer).status());
    }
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
  WriteConstants();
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

void Rounds::ReadConstants() {
  const std::span<const std::byte> bytes = options_.constants;
  if (bytes.empty() ||
      (own_.constants != nullptr &&
       std::memcmp(own_.constants->data(), bytes.data(), bytes.size()) == 0)) {
    return;
  }
  own_.constants = std::make_shared<std::vector<float>>(FloatsFor(bytes));
  std::memcpy(own_.constants->data(), bytes.data(), bytes.size());
}

void Rounds::WriteConstants() const {
  const std::span<std::byte> bytes = options_.constants;
  if (bytes.empty()) return;
  std::memcpy(bytes.data(), own_.constants->data(), bytes.size());
}

void Rounds::Log(const std::string& line) const {
  if (options_.log) options_.log(line);
}

absl::Status Rounds::Meet(Phase phase) {
  own_.header.phase = phase;
  roster_.Publish(own_);
  return roster_.AwaitPhase(phase);
}

}  // namespace paramo::gossip
