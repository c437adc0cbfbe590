// A site's part of one round of secure aggregation, without any I/O.
// docs/internals/federated.md has the protocol.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "common/federated/masking.h"
#include "common/federated/settings.h"

namespace paramo::v1 {
class SiteContribution;
class RoundTask;
}  // namespace paramo::v1

namespace paramo::federated {

// Each step runs at most once and in order, whatever the coordinator requests,
// and the secrets exist only in this object. A site therefore never reveals
// both shares of a peer, and never uses a mask twice.
//
// Errors: FAILED_PRECONDITION  a repeated step, or an inconsistent task
//         INVALID_ARGUMENT     a peer's key or share is invalid
class SecureRound {
 public:
  // `keys` is the task of PHASE_KEYS.
  SecureRound(const SecureSettings& settings, const v1::RoundTask& keys);

  uint64_t id() const { return round_id_; }

  absl::Status Advertise(const v1::RoundTask& task, v1::SiteContribution& out);
  absl::Status Share(const v1::RoundTask& task, v1::SiteContribution& out);
  absl::Status Mask(const v1::RoundTask& task, std::span<uint32_t> words);
  absl::Status Reveal(const v1::RoundTask& task, v1::SiteContribution& out);

 private:
  struct Peer {
    std::string channel;  // the agreed secret that seals shares
    std::string mask_key;
    std::string shares;  // of its seed, then of its mask key
  };

  absl::Status Begin(const v1::RoundTask& task, int phase);

  const uint64_t round_id_;
  const size_t index_;
  const MaskGraph graph_;
  const std::string cipher_secret_ = RandomSecret();
  const std::string mask_secret_ = RandomSecret();
  const std::string seed_ = RandomSecret();
  std::vector<Peer> peers_;
  std::vector<bool> active_;
  int next_phase_;
};

}  // namespace paramo::federated
