// Multi-valued cells that a tool has written as a list:
//
//   [3, 17]   ["a","b"]   ['a' 'b']   JSON, Python and NumPy
//   (3, 17)   {'a', 'b'}              Python's tuples and sets
//   {3,17}    {a,"b c"}   [a, b]      PostgreSQL, Spark and Trino
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "absl/strings/string_view.h"
#include "common/features/example.h"

namespace paramo {

// Whether the model reads `cell`, which has no padding, as a list.
bool IsListCell(absl::string_view cell, const ExampleFormat& format);

// Returns the text of each item of a cell that IsListCell; that of a null is
// empty. Returns nothing for a list that is nested, shortened or malformed, or
// whose numbers NumPy may have rounded.
std::optional<std::vector<std::string>> ParseListCell(
    absl::string_view cell, absl::string_view separator);

// Follows the subject of an error about such a list.
inline constexpr char kMalformedList[] =
    " is not a flat and complete list; write the items as a JSON list of "
    "strings or numbers";

}  // namespace paramo
