// Checks that the lines of a text file are UTF-8.
#pragma once

#include <optional>

#include "absl/strings/string_view.h"
#include "worker/data/formats/bad_row.h"

namespace paramo {

// Returns the problem of a line that is not UTF-8, with the conversion.
std::optional<BadRow> CheckLineEncoding(absl::string_view line);

}  // namespace paramo
