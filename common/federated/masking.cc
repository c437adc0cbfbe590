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

void Masker::Add(const std::string& seed, int sign) {
  pending_.emplace_back(DeriveKey(seed, "paramo mask"), sign);
  if (pending_.size() == 32) Flush();
}

absl::Status Masker::AddPair(size_t member, const std::string& secret,
                             size_t peer, const std::string& peer_key) {
  PARAMO_ASSIGN_OR_RETURN(const std::string seed, Agree(secret, peer_key));
  Add(seed, member < peer ? 1 : -1);
  return absl::OkStatus();
}

void Masker::Flush() {
  alignas(64) std::array<uint32_t, 2048> mask;  // 8 KiB
  for (size_t begin = 0; begin < words_.size(); begin += mask.size()) {
    const size_t count = std::min(mask.size(), words_.size() - begin);
    uint32_t* const block = &words_[begin];
    for (auto& [stream, sign] : pending_) {
      stream.Fill({mask.data(), count});
      if (sign > 0) {
        for (size_t i = 0; i < count; ++i) block[i] += mask[i];
      } else {
        for (size_t i = 0; i < count; ++i) block[i] -= mask[i];
      }
    }
  }
  pending_.clear();
}

}  // namespace paramo::federated
