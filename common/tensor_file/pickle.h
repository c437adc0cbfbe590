// Reads the structure of a Python pickle of protocol 2, as torch.save writes
// it. Calls are recorded and never executed.
#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"

namespace paramo {

struct PickleNode {
  uint64_t number = 0;          // of an integer that is not negative
  absl::string_view text = {};  // of a string; a global's name without module
  // Indexes of nodes: the elements of a tuple or list, the keys and values of a
  // dict in turn, or the function and the argument tuple of a call.
  std::vector<size_t> items = {};
  bool is_call = false;
};

struct Pickle {
  std::vector<PickleNode> nodes;  // may form cycles
  size_t root = 0;

  // Returns an empty node if `node` has no such item.
  const PickleNode& Item(const PickleNode& node, size_t index) const;
};

// Accepts any bytes, to which the result refers.
// Errors: DATA_LOSS if they are malformed or have an unsupported opcode
absl::StatusOr<Pickle> ParsePickle(absl::string_view bytes);

}  // namespace paramo
