// Converts the text of a cell to features, in the same way for every format.
#pragma once

#include <cstdint>
#include <vector>

#include "absl/strings/string_view.h"
#include "common/features/example.h"

namespace paramo {

// Returns the ColumnKey of each field. LIBSVM has none.
std::vector<uint64_t> ComputeColumnKeys(const ExampleFormat& format);

// Reads up to nine digits without a sign. This is a shortcut for the most
// common numbers, and gives the same value as the general parsers.
inline bool ParseCount(absl::string_view text, float& value) {
  if (text.empty() || text.size() > 9) return false;
  int count = 0;
  for (const char c : text) {
    if (c < '0' || c > '9') return false;
    count = 10 * count + (c - '0');
  }
  value = static_cast<float>(count);
  return true;
}

// Reads a finite number, true, false, or a date as seconds since 1970. With an
// `order`, only a date is valid, because a number could be a torn date or a
// spreadsheet's count of days. `cell` has no padding.
bool ParseNumberCell(absl::string_view cell, bool decimal_comma, float& value,
                     DateOrder order = DateOrder::kUnknown);

// Whether a cell of a numeric column is missing. That includes the null dates
// of pandas and MySQL. `cell` has no padding.
bool IsMissingNumber(absl::string_view cell);

// Whether `cell`, which has no padding, is missing. In a `literal` cell, which
// comes from a format that has nulls, words such as NA are ordinary values.
bool IsMissingCell(absl::string_view cell, bool literal);

// As CategoryKey, for a cell that may be literal.
uint64_t CellKey(uint64_t column_key, absl::string_view cell, int key_version,
                 bool literal);

// Appends a feature for each distinct item of a list (list_cells.h), or between
// format.separator, sorted by key. Missing items add nothing. Returns false for
// a malformed list.
bool AppendItems(absl::string_view cell, uint64_t column_key, uint32_t field,
                 const ExampleFormat& format, std::vector<Feature>& features,
                 bool literal = false);

// Sorts the features from index `first` on by key, and drops duplicates.
void SortItems(size_t first, std::vector<Feature>& features);

}  // namespace paramo
