// Identifies the group of an example, for the grouped AUC.
#pragma once

#include <algorithm>
#include <cstdint>

#include "absl/strings/string_view.h"
#include "common/features/cell_values.h"
#include "common/text/feature_key.h"
#include "common/text/unicode.h"

namespace paramo {

// Returns Example::group. All spellings of a category are one group. `literal`
// is as for IsMissingCell.
inline uint64_t GroupKey(absl::string_view cell, bool literal) {
  if (IsMissingCell(StripPadding(cell), literal)) return 0;
  return std::max<uint64_t>(
      CellKey(/*column_key=*/0, cell, kKeyVersion, literal), 1);
}

}  // namespace paramo
