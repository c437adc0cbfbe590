// Dates in numeric columns, also as spreadsheets spell them. Categories keep to
// Timestamp, because another spelling there would change the keys of a model.
#pragma once

#include <optional>

#include "absl/strings/string_view.h"

namespace paramo {

// Follows the subject of an error about a cell that only LooksLikeDate.
inline constexpr char kUnreadableDate[] =
    " is a date that is ambiguous or invalid; write it as YYYY-MM-DD or "
    "YYYY-MM-DD HH:MM:SS (ISO 8601), or list the column in data.categorical";

// Returns the seconds since 1970 of a date whose spelling has only one reading:
// its year has four digits, and either comes first or the month is a name. A
// time may follow as in Timestamp::Parse. `cell` has no padding.
std::optional<double> ParseDateCell(absl::string_view cell);

// Whether `cell` starts with a day, a month and a year in any usual order.
bool LooksLikeDate(absl::string_view cell);

}  // namespace paramo
