// The text of a floating-point or decimal value that is used as a category.
#pragma once

#include <algorithm>
#include <charconv>
#include <cmath>
#include <iterator>
#include <string>

#include "absl/strings/string_view.h"

namespace paramo {

// Returns Python's notation, except that a whole number has no fraction.
template <typename T>
std::string FloatText(T value) {
  const T size = std::abs(value);
  const bool is_fixed = size == 0 || (size >= T(1e-4) && size < T(1e16));
  char text[48];
  const auto end = std::to_chars(
      text, std::end(text), std::isnan(value) ? size : value,
      is_fixed ? std::chars_format::fixed : std::chars_format::scientific);
  return {text, end.ptr};
}

// Writes a decimal as the integer or double of the same value is written.
// Returns other text as it is.
inline std::string DecimalText(absl::string_view text) {
  double value = 0;
  const auto [end, error] = std::from_chars(text.begin(), text.end(), value);
  if (error != std::errc() || end != text.end()) return std::string(text);
  const size_t exponent = std::min(text.find('E'), text.size());
  absl::string_view digits = text.substr(0, exponent);
  if (digits.find('.') != absl::string_view::npos) {
    while (digits.back() == '0') digits.remove_suffix(1);
    if (digits.back() == '.') digits.remove_suffix(1);
  }
  // A double keeps 15 significant digits.
  const size_t first = std::min(digits.find_first_not_of("-0."), digits.size());
  if (digits.size() - first > 15) {
    return std::string(digits) + std::string(text.substr(exponent));
  }
  return value == 0 ? "0" : FloatText(value);
}

}  // namespace paramo
