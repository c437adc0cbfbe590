#include "client/gossip/mixing.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <limits>

namespace paramo::gossip {

std::vector<size_t> Offsets(GossipTopology topology, size_t size,
                            uint64_t round) {
  if (size == 1) return {};
  if (topology == GossipTopology::kRing && size > 2) return {1, size - 1};
  return {size_t{1} << (round % std::bit_width(size - 1))};
}

bool IsFinite(std::span<const float> values) {
  constexpr uint32_t kExponent = 0x7f800000;
  uint32_t found = 0;  // an early exit would prevent vectorization
  for (const float value : values) {
    found |= (std::bit_cast<uint32_t>(value) & kExponent) == kExponent;
  }
  return found == 0;
}

// Here and below, doubles keep the differences of extreme floats finite.
double ClipFactor(std::span<const float> own, std::span<const float> other,
                  double clip) {
  if (clip == 0) return 1;
  double squares = 0;
  for (size_t i = 0; i < own.size(); ++i) {
    const double difference = double{other[i]} - own[i];
    squares += difference * difference;
  }
  const double distance = std::sqrt(squares);
  return distance > clip ? clip / distance : 1;
}

void MoveToward(std::span<const float> own, std::span<const float> other,
                double share, std::span<float> out) {
  for (size_t i = 0; i < own.size(); ++i) {
    out[i] = static_cast<float>(out[i] + share * (double{other[i]} - own[i]));
  }
}

void AddChange(std::span<const float> before, std::span<const float> after,
               double gain, std::span<float> out) {
  constexpr double kLargest = std::numeric_limits<float>::max();
  for (size_t i = 0; i < out.size(); ++i) {
    const double value = out[i] + gain * (double{after[i]} - before[i]);
    out[i] = static_cast<float>(std::clamp(value, -kLargest, kLargest));
  }
}

}  // namespace paramo::gossip
