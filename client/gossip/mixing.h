// The graphs and the arithmetic of gossip.
//
// Sources: Lian et al. 2017 (ring); Ying et al. 2021 (one-peer exponential
// graph); He, Karimireddy, Jaggi 2022 (clipping around the own model).
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "paramo/gossip.h"

namespace paramo::gossip {

// For each offset d, rank r sends to rank r + d and receives from rank r - d,
// modulo `size`. With equal weights such a graph preserves the mean.
std::vector<size_t> Offsets(GossipTopology topology, size_t size,
                            uint64_t round);

inline size_t FloatsFor(std::span<const std::byte> bytes) {
  return (bytes.size() + sizeof(float) - 1) / sizeof(float);
}

bool IsFinite(std::span<const float> values);

// The factor in [0, 1] that shortens `other - own` to at most `clip`. It is 1
// if `clip` is 0. Both models are finite.
double ClipFactor(std::span<const float> own, std::span<const float> other,
                  double clip);

// out += share * (other - own). `out` may be `own`.
void MoveToward(std::span<const float> own, std::span<const float> other,
                double share, std::span<float> out);

// out += gain * (after - before), limited to the finite floats.
void AddChange(std::span<const float> before, std::span<const float> after,
               double gain, std::span<float> out);

}  // namespace paramo::gossip
