// The text of a floating-point value that is used as a category.
#pragma once

#include <charconv>
#include <cmath>
#include <iterator>
#include <string>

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

}  // namespace paramo
