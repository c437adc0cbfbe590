// Counts how often each key occurs, in a fixed amount of memory.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/data/spill_buffer.h"

namespace paramo {

struct KeyCount {
  uint64_t key = 0;
  uint64_t uses = 0;

  bool operator==(const KeyCount&) const = default;
};

// Sums the uses of the keys of one part (key_parts.h) in memory.
class CountTable {
 public:
  // Empties the table, and prepares it for up to `keys` keys.
  void Reset(size_t keys, uint64_t parts);

  void Prefetch(uint64_t key) const;
  void Add(KeyCount count);
  // Requires that `key` was added.
  uint64_t Find(uint64_t key) const;
  size_t size() const { return size_; }

  // Returns the sums by ascending Mix64(key), until the next Reset.
  std::span<const KeyCount> Sort();

 private:
  // Linear probing without wrapping around, which keeps the slots nearly
  // sorted. A slot without uses is empty.
  std::vector<KeyCount> slots_;
  uint64_t homes_ = 0;  // the slots at which a search can start
  uint64_t parts_ = 1;
  size_t size_ = 0;
};

// Whenever its table is full, the counter writes a sorted run to a temporary
// file. Call Add, then Seal, and then TakePart for each part in order.
// Cost: 32 bytes of memory for each of `keys_in_memory`, and 16 bytes of disk
//       for each key of each run.
// Errors: those of the file system. Threads: one.
class KeyCounter {
 public:
  KeyCounter(const std::string& cache_dir, size_t keys_in_memory);

  absl::Status Add(std::span<const uint64_t> keys);

  // Returns an upper bound for the number of distinct keys.
  absl::StatusOr<uint64_t> Seal();

  // Returns the counts by ascending Mix64(key), valid until the next call.
  absl::StatusOr<std::span<const KeyCount>> TakePart(uint64_t part,
                                                     uint64_t parts);

 private:
  // The entries of `spilled_` that a run still has.
  struct Run {
    uint64_t next = 0;
    uint64_t end = 0;
  };

  absl::Status Spill();
  absl::Status TakeFromRun(Run& run, uint64_t part, uint64_t parts);

  const size_t keys_in_memory_;
  CountTable table_;
  SpillBuffer spilled_;
  std::vector<Run> runs_;
  std::vector<KeyCount> taken_;
};

}  // namespace paramo
