// Recognizes the rows of totals that spreadsheets add to a table.
#pragma once

#include <cstdint>
#include <vector>

#include "absl/strings/string_view.h"
#include "absl/types/span.h"

namespace paramo {

// Threads: one.
class TotalRows {
 public:
  // What the cells of one row suggest without the rows above it.
  enum class Sign { kNone, kEmptyCell, kTotalWord };
  static Sign FindSign(absl::Span<const absl::string_view> cells);

  explicit TotalRows(size_t numeric_fields)
      : sums_(numeric_fields), largest_(numeric_fields) {}

  // Takes each row in turn. Returns whether it starts with a word such as
  // "Total", or has an empty cell and several numbers, each of which is the sum
  // of its column.
  // Shapes: numbers [numeric_fields], with 0 for a missing value.
  bool Observe(Sign sign, absl::Span<const float> numbers, size_t line);

  // Returns the line of the last row if Observe let it pass, although it has an
  // empty cell and the sum of a column. Returns 0 otherwise.
  size_t FindFinalTotal() const { return suspect_line_; }

  // Returns the line of a row that is a total beyond doubt, or 0. A word alone
  // may be a category, unless only the last row of the file has one.
  size_t FindCertainTotal(bool is_end_of_file) const;

 private:
  // By field.
  std::vector<double> sums_;
  std::vector<double> largest_;
  size_t suspect_line_ = 0;
  size_t certain_line_ = 0;  // the first
  size_t final_line_ = 0;    // of the last row, if it is a total at the end
  size_t word_rows_ = 0;
};

}  // namespace paramo
