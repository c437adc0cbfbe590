// How a column of a data file and a value in it become the key of a table row.
// docs/formats/model.md specifies the function. Stored models depend on every
// bit of it.
#pragma once

#include <cstdint>
#include <string>

#include "absl/strings/string_view.h"

namespace paramo {

// Version 1, which some stored models have, hashes a value as it is written.
// Version 2 hashes its CanonicalValue. They agree on values in canonical form.
inline constexpr int kKeyVersion = 2;

// Whether `value`, without padding, is empty, NA, null or the like.
bool IsMissingValue(absl::string_view value);

// Returns the one spelling of a category: without padding, empty if missing,
// 123 for 123.0 or 1.23e+02, true for TRUE, a time as Timestamp::ToString, and
// other text as NormalizeText.
std::string CanonicalValue(absl::string_view value);

// Returns the key of a numeric column.
uint64_t ColumnKey(absl::string_view column, int version = kKeyVersion);

// Returns the key of a category, given the ColumnKey of its column.
uint64_t CategoryKey(uint64_t column_key, absl::string_view value,
                     int version = kKeyVersion);

}  // namespace paramo
