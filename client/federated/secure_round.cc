#include "client/federated/secure_round.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/federated/limits.h"
#include "common/federated/shamir.h"
#include "paramo/v1/federated.pb.h"

namespace paramo::federated {
namespace {

std::string SealingKey(const std::string& channel, size_t from, size_t to) {
  return DeriveKey(channel, absl::StrCat("paramo shares ", from, " ", to));
}

}  // namespace

SecureRound::SecureRound(const SecureSettings& settings,
                         const v1::RoundTask& keys)
    : round_id_(keys.round_id()),
      index_(keys.index()),
      graph_(std::clamp<size_t>(keys.cohort(), 1, kSitesMax), settings),
      peers_(graph_.size()),
      active_(graph_.size(), true),
      next_phase_(v1::PHASE_KEYS) {}

absl::Status SecureRound::Begin(const v1::RoundTask& task, int phase) {
  const size_t self = graph_.size() / 2;
  bool valid = std::exchange(next_phase_, 0) == phase &&
               task.round_id() == round_id_ &&
               static_cast<size_t>(task.peers_size()) == graph_.size() &&
               graph_.Neighbour(index_, self) == index_;
  size_t count = 0;
  for (size_t position = 0; valid && position < graph_.size(); ++position) {
    const bool active = task.peers(position).active();
    valid = active ? active_[position] : position != self;
    active_[position] = active;
    count += active;
  }
  if (!valid) {
    return absl::FailedPreconditionError(
        "the coordinator's request contradicts an earlier one");
  }
  // The coordinator aborts a cohort that is too small from the start.
  if (phase != v1::PHASE_KEYS && count < graph_.threshold()) {
    return absl::FailedPreconditionError(
        "fewer neighbours than the threshold are left");
  }
  return absl::OkStatus();
}

absl::Status SecureRound::Advertise(const v1::RoundTask& task,
                                    v1::SiteContribution& out) {
  PARAMO_RETURN_IF_ERROR(Begin(task, v1::PHASE_KEYS));
  out.set_cipher_key(PublicKey(cipher_secret_));
  out.set_mask_key(PublicKey(mask_secret_));
  out.set_seed_hash(SeedHash(seed_));
  next_phase_ = v1::PHASE_SHARES;
  return absl::OkStatus();
}

absl::Status SecureRound::Share(const v1::RoundTask& task,
                                v1::SiteContribution& out) {
  PARAMO_RETURN_IF_ERROR(Begin(task, v1::PHASE_SHARES));
  const auto seeds = SplitSecret(seed_, graph_.size(), graph_.threshold());
  const auto keys =
      SplitSecret(mask_secret_, graph_.size(), graph_.threshold());
  for (size_t position = 0; position < graph_.size(); ++position) {
    std::string& sealed = *out.add_shares();
    if (!active_[position]) continue;
    Peer& peer = peers_[position];
    peer.mask_key = task.peers(position).mask_key();
    PARAMO_ASSIGN_OR_RETURN(
        peer.channel, Agree(cipher_secret_, task.peers(position).cipher_key()));
    const size_t other = graph_.Neighbour(index_, position);
    sealed = Seal(SealingKey(peer.channel, index_, other),
                  seeds[position] + keys[position]);
  }
  next_phase_ = v1::PHASE_UPDATE;
  return absl::OkStatus();
}

absl::Status SecureRound::Mask(const v1::RoundTask& task,
                               std::span<uint32_t> words) {
  PARAMO_RETURN_IF_ERROR(Begin(task, v1::PHASE_UPDATE));
  Masker masker(words);
  masker.Add(seed_, 1);
  for (size_t position = 0; position < graph_.size(); ++position) {
    if (!active_[position]) continue;
    Peer& peer = peers_[position];
    const size_t other = graph_.Neighbour(index_, position);
    PARAMO_ASSIGN_OR_RETURN(peer.shares,
                            Unseal(SealingKey(peer.channel, other, index_),
                                   task.peers(position).sealed_shares()));
    if (peer.shares.size() != 2 * kSecretBytes) {
      return absl::InvalidArgumentError("a share has the wrong size");
    }
    if (other == index_) continue;
    PARAMO_RETURN_IF_ERROR(
        masker.AddPair(index_, mask_secret_, other, peer.mask_key));
  }
  masker.Flush();
  for (uint32_t& word : words) word &= kRingMask;
  next_phase_ = v1::PHASE_UNMASK;
  return absl::OkStatus();
}

absl::Status SecureRound::Reveal(const v1::RoundTask& task,
                                 v1::SiteContribution& out) {
  PARAMO_RETURN_IF_ERROR(Begin(task, v1::PHASE_UNMASK));
  for (size_t position = 0; position < graph_.size(); ++position) {
    const std::string& shares = peers_[position].shares;
    const bool key = !shares.empty() && !active_[position];
    out.add_shares(shares.substr(key ? kSecretBytes : 0, kSecretBytes));
  }
  peers_.clear();
  return absl::OkStatus();
}

}  // namespace paramo::federated
