// Recognizes multi-valued columns whose cells use another separator than
// data.separator, so that each cell is read as one category, or whose items
// have weights, so that each weight makes a new category.
#pragma once

#include <array>
#include <cstdint>
#include <span>
#include <vector>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "common/features/example.h"

namespace paramo {

// What the cells of one multi-valued column contain.
struct SeparatorCounts {
  // Hive joins values with \x01 and \x02. An earlier candidate wins a tie.
  static constexpr absl::string_view kCandidates = "^|;,\t\x01\x02#/ ";

  // Counts `cell`, which has no padding, `times` times.
  void Observe(absl::string_view cell, const ExampleFormat& format,
               uint64_t times = 1);
  void Add(const SeparatorCounts& other);

  uint64_t values = 0;    // the cells that are not missing
  uint64_t weighted = 0;  // those whose last item ends as 17:0.5 does
  uint64_t cells = 0;     // that have a value and are no list
  uint64_t split = 0;     // the cells with data.separator
  // The other cells that have each of kCandidates.
  std::array<uint64_t, kCandidates.size()> with_candidate = {};
};

// By multi-valued column. An empty list stands for no cells.
using ColumnSeparators = std::vector<SeparatorCounts>;
void AddSeparators(const ColumnSeparators& part, ColumnSeparators& sum);

// Judges the sum of the counts of all blocks so far. Borrows the format.
// Threads: one at a time.
class SeparatorCheck {
 public:
  explicit SeparatorCheck(const ExampleFormat& format)
      : format_(format), has_warned_(format.multi_valued.size()) {}

  // Refuses a misread column, or warns once if the job states its separator.
  // The few rows of a prediction are weak evidence, so it also needs `unseen`:
  // by column, the items so far that the model does not know.
  // Errors: INVALID_ARGUMENT
  absl::Status Observe(const ColumnSeparators& block,
                       std::span<const uint64_t> unseen = {});

 private:
  const ExampleFormat& format_;
  ColumnSeparators sum_;
  std::vector<bool> has_warned_;
};

}  // namespace paramo
