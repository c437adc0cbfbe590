// Finds the uses of keys in a temporary file.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "worker/data/spill_buffer.h"
#include "worker/data/uses/key_uses.h"

namespace paramo {

// The file has one hash table for each part of the keys (key_parts.h).
// Cost: 40 bytes of disk for each key whose uses are not the default.
// Errors: those of the file system. Threads: any, once all parts are added.
class UsesIndex {
 public:
  UsesIndex(const std::string& cache_dir, uint64_t parts);

  // Takes the keys of the next part.
  absl::Status AddPart(std::span<const UsedKey> keys);

  // Sets the uses of the keys that the index has, and leaves the other uses.
  // Shapes: keys [n], uses [n].
  absl::Status Find(std::span<const uint64_t> keys,
                    std::span<KeyUses> uses) const;

 private:
  // An empty slot has the default uses.
  struct [[gnu::packed, gnu::aligned(4)]] Slot {
    uint64_t key = 0;
    float now = KeyUses().now;
    float earlier = 0;
    float weight = 0;

    KeyUses uses() const { return {now, earlier, weight}; }
  };
  // Searches probe linearly from a home slot, and the last slot is empty.
  struct Part {
    uint64_t offset = 0;
    uint64_t homes = 0;
  };

  uint64_t OffsetOfHome(uint64_t key) const;
  absl::Status FindKey(uint64_t key, uint64_t offset, KeyUses& uses) const;

  const uint64_t part_count_;
  std::vector<Part> parts_;
  SpillBuffer slots_;
};

}  // namespace paramo
