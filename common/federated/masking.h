// The arithmetic of secure aggregation that sites and the aggregator share.
// Sources: Bonawitz et al. 2017; Bell et al. 2020 for the graph.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/status.h"
#include "common/federated/crypto.h"
#include "common/federated/settings.h"

namespace paramo::federated {

// Sums are modulo 2^30. A word of 30 bits is always a finite f32, so masked
// updates can be stored in an ordinary table.
inline constexpr uint32_t kRingMask = (uint32_t{1} << 30) - 1;
inline int32_t ToSigned(uint32_t word) {
  return static_cast<int32_t>(word << 2) >> 2;
}

inline constexpr size_t kSealedSharesBytes = 2 * kSecretBytes + kTagBytes;

// Which members of a cohort exchange masks and shares. The cohort is in random
// order on a ring, and a neighbourhood is a member with the nearest ones on
// both sides (a Harary graph). In a small cohort, that is everybody.
class MaskGraph {
 public:
  MaskGraph(size_t cohort, const SecureSettings& settings);

  size_t size() const { return size_; }  // of each neighbourhood
  size_t threshold() const { return threshold_; }

  size_t Neighbour(size_t member, size_t position) const {
    return (member + position + cohort_ - size_ / 2) % cohort_;
  }
  size_t Position(size_t member, size_t neighbour) const {
    return (neighbour + size_ / 2 + cohort_ - member) % cohort_;
  }

 private:
  size_t cohort_;
  size_t size_;
  size_t threshold_;
};

// The power of two that turns weighted updates into integers whose sum cannot
// overflow.
double FixedPointScale(const SecureSettings& settings, double total_weight);

std::string SeedHash(const std::string& seed);

// Adds masks to `words`, modulo 2^32. It applies several in one pass, so that
// the words stay in the cache.
class Masker {
 public:
  explicit Masker(std::span<uint32_t> words) : words_(words) {}

  // `sign` (1 or -1) times the key stream of `seed`.
  void Add(const std::string& seed, int sign);
  // The mask that `member` uses for `peer`, which cancels the peer's.
  // Errors: INVALID_ARGUMENT  the peer's key is malformed
  absl::Status AddPair(size_t member, const std::string& secret, size_t peer,
                       const std::string& peer_key);
  // Must follow the last mask.
  void Flush();

 private:
  const std::span<uint32_t> words_;
  std::vector<std::pair<KeyStream, int>> pending_;
};

}  // namespace paramo::federated
