// What model.l2 needs to know about a key.
#pragma once

#include <cstdint>

namespace paramo {

// The default describes a new key that the data uses once, like most keys.
struct KeyUses {
  float now = 1;      // by the training examples of this run
  float earlier = 0;  // by those of earlier runs
  float weight = 0;   // at the start of this run, if there are earlier uses

  bool operator==(const KeyUses&) const = default;
};

struct UsedKey {
  uint64_t key = 0;
  KeyUses uses;
};

}  // namespace paramo
