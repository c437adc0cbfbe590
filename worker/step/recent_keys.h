// Tells frequent keys from rare ones by a worker's latest batches.
#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <span>
#include <vector>

#include "absl/container/flat_hash_map.h"

namespace paramo {

// One of W workers sees a sample of the data. So the number of its last W
// batches that have a key estimates how many workers update that key at once.
// A key is frequent if that number exceeds sqrt(W).
//
// Holds the keys of W batches, which is one global batch. Threads: one.
class RecentKeys {
 public:
  // The keys of one batch, as indices in ascending order.
  struct Classes {
    std::vector<uint32_t> frequent;
    std::vector<uint32_t> rare;
  };

  explicit RecentKeys(size_t workers) : workers_(workers) {}

  // Counts a batch, and classifies its keys. Before the W-th batch, the counts
  // are extrapolated, so a worker that has just started finds no key rare.
  //
  // Shapes: keys [n], none twice. The result is valid until the next call.
  const Classes& Add(std::span<const uint64_t> keys);

  // The distinct keys that are remembered.
  size_t size() const { return counts_.size(); }

 private:
  void ForgetOldest();

  const size_t workers_;
  std::deque<std::vector<uint64_t>> batches_;       // the oldest first
  absl::flat_hash_map<uint64_t, uint32_t> counts_;  // of batches with the key
  Classes classes_;
};

}  // namespace paramo
