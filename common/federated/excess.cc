#include "common/federated/excess.h"

#include <algorithm>
#include <bit>
#include <cmath>

#include "common/federated/limits.h"
#include "common/federated/masking.h"

namespace paramo::federated {

size_t ExcessDigits::WordsFor(const ModelParts& parts) {
  size_t values = 0;
  for (const auto& [begin, end] : parts.statistics) values += end - begin;
  return kWords * values;
}

ExcessDigits::ExcessDigits(size_t cohort)
    : bits_(29 -
            static_cast<int>(std::bit_width(std::min(cohort, kSitesMax)))) {}

bool ExcessDigits::Split(double integer,
                         std::span<uint32_t, kWords> words) const {
  const double limit = std::ldexp(1, bits_ * static_cast<int>(kWords));
  double rest = std::clamp(integer, -limit, limit);
  for (int i = kWords - 1; i >= 0; --i) {
    const double digit = std::nearbyint(std::ldexp(rest, -bits_ * i));
    words[i] = static_cast<int32_t>(digit);
    rest -= std::ldexp(digit, bits_ * i);
  }
  return std::abs(integer) <= limit;
}

double ExcessDigits::Join(std::span<const uint32_t, kWords> words) const {
  double sum = 0;
  for (int i = kWords - 1; i >= 0; --i) {
    sum += std::ldexp(ToSigned(words[i]), bits_ * i);
  }
  return sum;
}

}  // namespace paramo::federated
