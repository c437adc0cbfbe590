#include "worker/data/shares/block_order.h"

#include <algorithm>
#include <cmath>

#include "common/base/random.h"
#include "worker/data/shares/partition.h"

namespace paramo {
namespace {

constexpr uint64_t kStrataMax = 256;
constexpr int kRounds = 3;

}  // namespace

BlockOrder::BlockOrder(uint64_t seed, uint64_t examples)
    : seed_(seed),
      examples_(examples),
      windows_((examples - 1) / kWindowExamples + 1),
      strata_(std::min(kStrataMax, static_cast<uint64_t>(std::sqrt(examples)))),
      run_((examples - 1) / (windows_ * strata_) + 1) {}

// Cycle walking (Black and Rogaway 2002) skips the padding.
uint64_t BlockOrder::At(uint64_t position) const {
  position = PaddedAt(position);
  while (position >= examples_) position = PaddedAt(position);
  return position;
}

// A Feistel network over (stratum, offset) shuffles the window.
uint64_t BlockOrder::PaddedAt(uint64_t position) const {
  const uint64_t window = position / (strata_ * run_);
  uint64_t stratum = position % strata_;
  uint64_t offset = position / strata_ % run_;
  BitGen keys(Mix64(seed_ ^ window));
  for (int round = 0; round < kRounds; ++round) {
    offset = (offset + BitGen(keys.Next() + stratum).Below(run_)) % run_;
    stratum = (stratum + BitGen(keys.Next() + offset).Below(strata_)) % strata_;
  }
  const uint64_t turn = BitGen(~seed_ + stratum).Below(windows_);
  return (stratum * windows_ + (window + turn) % windows_) * run_ + offset;
}

}  // namespace paramo
