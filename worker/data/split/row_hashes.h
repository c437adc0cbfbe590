// Identifies rows by their values. Stored models depend on these hashes.
#pragma once

#include <cstdint>
#include <vector>

#include "common/base/random.h"
#include "common/features/example.h"

namespace paramo {

// Estimates the number of distinct hashes, with a standard error of 3 %.
// Source: Beyer et al. 2007 (k minimum values).
struct DistinctHashes {
  void Add(uint64_t hash);
  void Merge(const DistinctHashes& other);
  double Estimate() const;
  bool full() const;  // otherwise `smallest` has all hashes

  std::vector<uint64_t> smallest;  // ascending
};

// What the split needs to know of one row.
struct RowHash {
  uint64_t values = 0;    // of the id and the features
  uint64_t labelled = 0;  // of these and the label
  uint64_t label = 0;
  uint64_t id = 0;
  bool has_id = false;
  bool weighted = false;  // the weight is above 0
};

// Returns RowHash::labelled from RowHash::values and RowHash::label.
constexpr uint64_t HashWithLabel(uint64_t values, uint64_t label) {
  return Mix64(values + label);
}

// What the split needs to know of one block.
struct BlockRows {
  struct Totals {
    uint64_t rows = 0;
    uint64_t weighted = 0;  // rows with a weight above 0
    uint64_t with_id = 0;
    uint64_t first = 0;     // the hash of the first row
    uint64_t contents = 0;  // the sum of the hashes of all rows with labels
  };

  void Add(const RowHash& row);

  // Saves memory: only the union over all training blocks is needed.
  void MoveSamplesTo(BlockRows& other);

  Totals totals;
  // A bit per row, under SplitRule::kValues and kId.
  std::vector<uint8_t> held_out;
  std::vector<uint8_t> held_out_by_id;
  DistinctHashes distinct;
  DistinctHashes ids;
  DistinctHashes labelled;  // of the rows with their labels
};

// A row's hash covers its id and the columns that the model began with. It
// omits the label, which may be corrected later.
class RowHasher {
 public:
  explicit RowHasher(const ExampleFormat& format);
  RowHash Hash(const Example& example) const;

 private:
  std::vector<uint8_t> hashed_;  // by field
};

}  // namespace paramo
