#include "common/scoring/spellings.h"

#include <algorithm>
#include <charconv>
#include <cmath>
#include <iterator>
#include <limits>

#include "absl/strings/match.h"
#include "common/features/float_text.h"

namespace paramo::scoring {
namespace {

// `precision` is absent for the shortest text that identifies `value`.
std::string Scientific(float value, auto... precision) {
  char text[32];
  const auto end = std::to_chars(text, std::end(text), value,
                                 std::chars_format::scientific, precision...);
  return {text, end.ptr};
}

// Returns NaN for other text than a number.
double DoubleOf(absl::string_view text) {
  double value = NAN;
  const auto end = std::from_chars(text.begin(), text.end(), value).ptr;
  return end == text.end() ? value : NAN;
}

bool FitsFloat(double value) {
  return std::abs(value) <= std::numeric_limits<float>::max();
}

// A half has 11 significant bits, and its smallest step is 2^-24.
double RoundToHalf(double value) {
  const double step = std::ldexp(1, std::max(std::ilogb(value) - 10, -24));
  return std::nearbyint(value / step) * step;
}

std::string ShortestScientific(float value, bool is_half) {
  for (int precision = 0; is_half && precision < 5; ++precision) {
    std::string text = Scientific(value, precision);
    if (RoundToHalf(DoubleOf(text)) == value) return text;
  }
  return Scientific(value);
}

// pandas writes the shortest digits that identify a narrow float, such as 3e+10
// for 30000001024, in a notation that depends on the release of NumPy. For some
// types of columns, it widens the value first.
std::vector<std::string> TextSpellings(float value, bool is_half) {
  const std::string digits = ShortestScientific(value, is_half);
  return {FloatText(DoubleOf(digits)), digits, FloatText<double>(value)};
}

// Arrow writes a time of day with all digits of its unit.
std::vector<std::string> TypedSpellings(const std::string& text) {
  if (text == "-0.0") return {"0"};
  if (text.size() != 8 || text[2] != ':' || text[5] != ':') return {};
  return {text + ".000000", text + ".000", text + ".000000000"};
}

}  // namespace

std::vector<std::string> OtherSpellings(const Element& element,
                                        absl::string_view text,
                                        SpellingOptions options) {
  if (options.column.has(ColumnProfile::kDecimal)) return {DecimalText(text)};
  if (options.column.has(ColumnProfile::kFloat32) &&
      FitsFloat(DoubleOf(text))) {
    // Adding zero turns -0 into 0.
    return {FloatText(static_cast<float>(DoubleOf(text)) + 0.0F)};
  }
  if (const auto* string = std::get_if<std::string>(&element)) {
    if (options.is_typed) return TypedSpellings(*string);
    // pandas omits the time if all durations of a column are whole days.
    if (!absl::EndsWith(text, " days 00:00:00")) return {};
    return {std::string(text.substr(0, text.rfind(' ')))};
  }
  const auto* narrow = std::get_if<float>(&element);
  const auto* wide = std::get_if<double>(&element);
  if (narrow == nullptr && wide == nullptr) return {};
  const double value = narrow != nullptr ? *narrow : *wide;
  if (value == 0) return {"0"};
  const double exact_max = options.is_half ? 0x1p11 : 0x1p24;
  if (!FitsFloat(value) ||
      (value == std::trunc(value) && std::abs(value) <= exact_max)) {
    return {};
  }
  if (narrow != nullptr) {
    if (options.is_typed) return {};
    return TextSpellings(*narrow, options.is_half);
  }
  // Python widens a float32 that it takes from an array.
  const auto narrowed = static_cast<float>(value);
  if (narrowed != value) return {};
  return {FloatText(narrowed)};
}

}  // namespace paramo::scoring
