// Recognizes multi-valued columns whose cells use another separator than
// data.separator, so that each cell is read as one category.
#pragma once

#include <array>
#include <cstdint>
#include <vector>

#include "absl/strings/string_view.h"
#include "common/features/example.h"

namespace paramo {

// What the cells of one multi-valued column contain.
struct SeparatorCounts {
  // Hive joins values with \x01 and \x02. An earlier candidate wins a tie.
  static constexpr absl::string_view kCandidates = "^|;,\t\x01\x02#/ ";

  // Counts `cell`, which has no padding, `times` times.
  void Observe(absl::string_view cell, absl::string_view separator,
               uint64_t times = 1);
  void Add(const SeparatorCounts& other);

  uint64_t cells = 0;  // that have a value and no brackets
  uint64_t split = 0;  // the cells with data.separator
  // The other cells that have each of kCandidates.
  std::array<uint64_t, kCandidates.size()> with_candidate = {};
};

// By multi-valued column. An empty list stands for no cells.
using ColumnSeparators = std::vector<SeparatorCounts>;
void AddSeparators(const ColumnSeparators& part, ColumnSeparators& sum);

// Warns once for each column. Borrows the format. Threads: one at a time.
class SeparatorWarning {
 public:
  explicit SeparatorWarning(const ExampleFormat& format)
      : format_(format), has_warned_(format.multi_valued.size()) {}

  // Takes the counts of each block, and judges their sum.
  void Observe(const ColumnSeparators& block);

 private:
  const ExampleFormat& format_;
  ColumnSeparators sum_;
  std::vector<bool> has_warned_;
};

}  // namespace paramo
