// Counts the distinct rows and ids of the training data, which decide the rule
// that holds rows out (docs/train/data.md).
#pragma once

#include <cstdint>
#include <span>

#include "common/features/example.h"
#include "worker/data/split/row_hashes.h"

namespace paramo {

class RowCensus {
 public:
  explicit RowCensus(std::span<const BlockRows> blocks);

  // Returns the rule for a model that starts with this data.
  SplitRule ChooseRule() const;

  // Whether most rows have an id or features of their own.
  bool AreRowsDistinct() const;

  // Warns of missing ids and of copied rows. `rule` is the one in use.
  void LogWarnings(const ExampleFormat& format, SplitRule rule) const;

 private:
  bool MayHaveCopies() const;

  uint64_t rows_ = 0;
  uint64_t with_id_ = 0;
  uint64_t held_out_by_values_ = 0;
  uint64_t held_out_by_id_ = 0;
  // Estimated numbers of distinct values.
  double distinct_ = 0;  // of the id and the features
  double labelled_ = 0;  // of these and the label
  double ids_ = 0;
};

}  // namespace paramo
