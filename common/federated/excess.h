// Carries the part of a statistic's update that lies beyond secure.range. A
// variance of raw features can be of any size, unlike a step of a parameter.
// See "Secure aggregation" in docs/internals/federated.md.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

#include "common/federated/model_parts.h"

namespace paramo::federated {

// Splits a fixed-point integer into signed digits, lowest first. They are small
// enough that their sums over a cohort fit the ring.
class ExcessDigits {
 public:
  // A digit has at least 29 - bit_width(kSitesMax) = 16 bits, so four reach
  // 2^64, which is 2^35 times the fixed-point value of secure.range.
  static constexpr size_t kWords = 4;

  // The words that follow the others in an update.
  static size_t WordsFor(const ModelParts& parts);

  explicit ExcessDigits(size_t cohort);

  // Returns false if `integer` is too large, and was cut.
  bool Split(double integer, std::span<uint32_t, kWords> words) const;
  // Reverses Split, also for sums of its words.
  double Join(std::span<const uint32_t, kWords> words) const;

 private:
  int bits_;
};

}  // namespace paramo::federated
