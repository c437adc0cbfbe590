#include "common/federated/masking.h"

#include <algorithm>
#include <array>
#include <bit>
#include <cmath>

#include "common/base/status.h"
#include "common/federated/limits.h"

namespace paramo::federated {

MaskGraph::MaskGraph(size_t cohort, const SecureSettings& settings)
    : cohort_(cohort) {
  const size_t side = settings.neighbours != 0 ? (settings.neighbours + 1) / 2
                                               : 4 * std::bit_width(cohort);
  size_ = std::min(cohort, 2 * side + 1);
  const double wanted = settings.threshold * static_cast<double>(size_);
  threshold_ =
      std::max(kSecureSitesMin, static_cast<size_t>(std::ceil(wanted - 1e-9)));
  // Each survivor then has another one on both sides. If the ring fell apart,
  // the sum of each piece could be unmasked.
  if (size_ < cohort) threshold_ = std::max(threshold_, side + 2);
}

double FixedPointScale(const SecureSettings& settings, double total_weight) {
  constexpr double kSumMax = 0x1p29 - kSitesMax;  // each site may round up
  return std::ldexp(1, std::ilogb(kSumMax / (settings.range * total_weight)));
}

std::string SeedHash(const std::string& seed) {
  return DeriveKey(seed, "paramo seed commitment");
}

void AddMask(const std::string& seed, int sign, std::span<uint32_t> words) {
  KeyStream stream(DeriveKey(seed, "paramo mask"));
  std::array<uint32_t, 2048> mask;  // stays in the L1 cache
  for (size_t begin = 0; begin < words.size(); begin += mask.size()) {
    const size_t count = std::min(mask.size(), words.size() - begin);
    stream.Fill({mask.data(), count});
    for (size_t i = 0; i < count; ++i) {
      words[begin + i] += static_cast<uint32_t>(sign) * mask[i];
    }
  }
}

absl::Status AddPairMask(size_t member, const std::string& secret, size_t peer,
                         const std::string& peer_key,
                         std::span<uint32_t> words) {
  PARAMO_ASSIGN_OR_RETURN(const std::string seed, Agree(secret, peer_key));
  AddMask(seed, member < peer ? 1 : -1, words);
  return absl::OkStatus();
}

}  // namespace paramo::federated
