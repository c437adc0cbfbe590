#include "common/features/list_cells.h"

#include <algorithm>
#include <cmath>
#include <cstdint>
#include <type_traits>
#include <utility>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/features/cell_literals.h"
#include "common/features/float_text.h"

namespace paramo {
namespace {

constexpr absl::string_view kEmptyPythonSet = "set()";

std::string TextOfLiteral(const Literal& literal) {
  const auto convert = []<typename T>(const T& value) -> std::string {
    if constexpr (std::is_same_v<T, std::string>) {
      return value;
    } else if constexpr (std::is_same_v<T, bool>) {
      return value ? "true" : "false";
    } else if constexpr (std::is_integral_v<T>) {
      return absl::StrCat(value);
    } else if constexpr (std::is_floating_point_v<T>) {
      return std::isnan(value) ? "" : FloatText(value);
    } else {
      return "";
    }
  };
  return std::visit(convert, literal);
}

// `rest` starts with a double quote. A backslash protects the next character.
std::optional<std::string> ConsumeQuotedItem(absl::string_view& rest) {
  std::string item;
  for (size_t at = 1; at < rest.size(); ++at) {
    if (rest[at] == '"') {
      rest = absl::StripLeadingAsciiWhitespace(rest.substr(at + 1));
      return item;
    }
    if (rest[at] == '\\' && at + 1 < rest.size()) ++at;
    item += rest[at];
  }
  return std::nullopt;
}

std::optional<std::string> ConsumeBareItem(absl::string_view& rest,
                                           absl::string_view separator) {
  absl::string_view item = rest.substr(0, rest.find(','));
  item = item.substr(0, item.find(separator));
  rest.remove_prefix(item.size());
  // NumPy and Spark print dots in place of the items that they leave out. A
  // comma within parentheses, as in date(2013, 1, 1), separates no items.
  if (item.find_first_of("[]{}\"") != absl::string_view::npos ||
      absl::StartsWith(item, "'") || absl::StartsWith(item, "...") ||
      absl::StrContains(item, " ...") ||
      std::ranges::count(item, '(') != std::ranges::count(item, ')')) {
    return std::nullopt;
  }
  return std::string(item);
}

// Reads items that need no quotes, between commas or separators.
std::optional<std::vector<std::string>> SplitBareList(
    absl::string_view rest, absl::string_view separator) {
  std::vector<std::string> items;
  do {
    rest = absl::StripLeadingAsciiWhitespace(rest);
    std::optional<std::string> item = absl::StartsWith(rest, "\"")
                                          ? ConsumeQuotedItem(rest)
                                          : ConsumeBareItem(rest, separator);
    if (!item.has_value()) return std::nullopt;
    items.push_back(*std::move(item));
  } while (absl::ConsumePrefix(&rest, ",") ||
           absl::ConsumePrefix(&rest, separator));
  if (!rest.empty()) return std::nullopt;
  return items;
}

// Text such as (none) or (new, used) is no tuple.
bool IsTuple(absl::string_view cell) {
  const std::optional<std::string> list = RewriteTupleOrSet(cell);
  return list.has_value() &&
         ParseListLiteral(*list, ListSource::kExact, SIZE_MAX).ok();
}

}  // namespace

bool IsListCell(absl::string_view cell, const ExampleFormat& format) {
  if (!format.reads_lists() || cell.size() < 2) return false;
  const char open = cell.front();
  const char close = cell.back();
  if (open == '(') return IsTuple(cell);
  if (!(open == '[' && close == ']') && !(open == '{' && close == '}')) {
    return cell == kEmptyPythonSet;
  }
  // In [a]|[b], the brackets belong to the items.
  const absl::string_view first = cell.substr(0, cell.find(format.separator));
  return first.size() == cell.size() || first.empty() ||
         first.back() != close || cell[1] == open;
}

std::optional<std::vector<std::string>> ParseListCell(
    absl::string_view cell, absl::string_view separator) {
  std::vector<std::string> items;
  if (cell == kEmptyPythonSet) return items;
  absl::string_view inner = cell.substr(1, cell.size() - 2);
  absl::ConsumeSuffix(&inner, ",");  // as in a tuple of one item
  const std::string list = absl::StrCat("[", inner, "]");
  const auto literals = ParseListLiteral(list, ListSource::kExact, SIZE_MAX);
  if (!literals.ok()) return SplitBareList(inner, separator);
  if (cell.front() == '[' && absl::StrContains(inner, '.') &&
      !ParseListLiteral(list, ListSource::kUnknown, SIZE_MAX).ok()) {
    return std::nullopt;
  }
  items.reserve(literals->size());
  for (const Literal& item : *literals) items.push_back(TextOfLiteral(item));
  return items;
}

}  // namespace paramo
