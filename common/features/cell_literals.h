// Parses the text that clients make of a cell that is not a string:
//
//   ["a","b"]   JSON, from MLServer's codec
//   ['a', 'b']  Python's str() of a list, from tritonclient and KServe
//   ['a' 'b']   the same of a NumPy array, as pandas reads it from Parquet
//   ('a', 'b')  the same of a tuple, and {'a', 'b'} of a set
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <variant>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"

namespace paramo {

// The first alternative stands for a null.
using Literal = std::variant<std::monostate, bool, int64_t, uint64_t, float,
                             double, std::string>;

enum class ListSource {
  kExact,    // JSON, or a tuple or set
  kUnknown,  // may be NumPy, which rounds the numbers that it prints
};

// Returns the items of a flat list, but stops after more than `items_max`.
// Integers stay text, so that they may have any size.
// Errors: INVALID_ARGUMENT, with a phrase that describes the problem.
absl::StatusOr<std::vector<Literal>> ParseListLiteral(absl::string_view text,
                                                      ListSource source,
                                                      size_t items_max);

// The same for a single string, number, boolean or null.
absl::StatusOr<Literal> ParseScalarLiteral(absl::string_view text);

// If `text` has the form of a tuple or a set, returns its items in brackets.
std::optional<std::string> RewriteTupleOrSet(absl::string_view text);

}  // namespace paramo
