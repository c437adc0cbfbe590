// Recognizes long ids that may have lost digits in a floating-point column.
#pragma once

#include <cmath>

#include "absl/strings/match.h"
#include "absl/strings/numbers.h"
#include "absl/strings/string_view.h"

namespace paramo {

// pandas converts 64-bit integers to doubles if their column has a null.
inline bool MayBeRoundedId(double value) {
  return std::abs(value) >= 0x1p53 && std::abs(value) <= 0x1p64;
}

// A spreadsheet also shortens an id of 12 digits or more, as to 1.23457E+11.
inline bool MayBeRoundedId(absl::string_view text) {
  const bool has_exponent = text.find_first_of("eE") != absl::string_view::npos;
  // Without these, an e is a digit of a hexadecimal id.
  const bool is_float = absl::StrContains(text, '.') ||
                        (has_exponent && absl::StrContains(text, '+'));
  double value = 0;
  if (!is_float || !absl::SimpleAtod(text, &value)) return false;
  return has_exponent ? std::abs(value) >= 1e11 : MayBeRoundedId(value);
}

}  // namespace paramo
