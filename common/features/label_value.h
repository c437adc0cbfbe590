// Decides whether two texts are spellings of one label.
#pragma once

#include <string>
#include <variant>

#include "absl/strings/string_view.h"

namespace paramo {

// A number, or else text in lower case. Booleans are 0 and 1.
using LabelValue = std::variant<double, std::string>;

LabelValue ParseLabel(absl::string_view text);

inline bool IsSameLabel(absl::string_view a, absl::string_view b) {
  return ParseLabel(a) == ParseLabel(b);
}

}  // namespace paramo
