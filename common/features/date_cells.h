// Dates in numeric columns, also as spreadsheets spell them. Categories keep to
// Timestamp, because another spelling there would change the keys of a model.
#pragma once

#include <array>
#include <optional>
#include <string>
#include <vector>

#include "absl/strings/string_view.h"
#include "common/features/example.h"

namespace paramo {

// By DateOrder, as in job files and schemas.
inline constexpr std::array kDateOrderNames = {"", "day_first", "month_first"};

// Returns the seconds since 1970 of a date. Without an `order`, the spelling
// must have only one reading: its year has four digits, and either comes first
// or the month is a name. A time may follow as in Timestamp::Parse, and with an
// `order` also end in AM or PM. Eight digits are a date only with an `order`.
// `cell` has no padding.
std::optional<double> ParseDateCell(absl::string_view cell, DateOrder order);

// Returns what follows the subject of an error about a cell that
// IsMeantAsDate.
std::string ExplainUnreadableDate(DateOrder order);

// Returns the order of each numeric field.
std::vector<DateOrder> ListDateOrders(const ExampleFormat& format);

// Whether the column has an `order`, or `cell` starts with a day, a month and a
// year in any usual order.
bool IsMeantAsDate(absl::string_view cell, DateOrder order);

}  // namespace paramo
