#include "common/features/cell_values.h"

#include <algorithm>
#include <charconv>
#include <cmath>
#include <limits>

#include "absl/strings/match.h"
#include "absl/strings/str_replace.h"
#include "absl/strings/str_split.h"
#include "common/base/random.h"
#include "common/features/date_cells.h"
#include "common/features/list_cells.h"
#include "common/hash/name_key.h"
#include "common/text/feature_key.h"
#include "common/text/unicode.h"

namespace paramo {
namespace {

// `cell` is not empty.
bool ParseFloat(absl::string_view cell, float& value) {
  if (cell[0] == '+' && !absl::StartsWith(cell, "+-")) cell.remove_prefix(1);
  double wide = 0;
  const auto [end, error] = std::from_chars(cell.begin(), cell.end(), wide);
  if (error != std::errc() || end != cell.end() ||
      !(std::abs(wide) <= std::numeric_limits<float>::max())) {
    value = absl::EqualsIgnoreCase(cell, "true") ? 1 : 0;
    return value == 1 || absl::EqualsIgnoreCase(cell, "false");
  }
  value = static_cast<float>(wide);
  return true;
}

}  // namespace

std::vector<uint64_t> ComputeColumnKeys(const ExampleFormat& format) {
  std::vector<uint64_t> keys;
  for (const auto* names :
       {&format.numeric, &format.categorical, &format.multi_valued}) {
    for (const std::string& name : *names) {
      keys.push_back(ColumnKey(name, format.key_version));
    }
  }
  return keys;
}

bool ParseNumberCell(absl::string_view cell, bool decimal_comma, float& value,
                     DateOrder order) {
  if (cell.empty()) return false;
  if (order == DateOrder::kUnknown &&
      (decimal_comma
           ? ParseFloat(absl::StrReplaceAll(cell, {{",", "."}, {".", ","}}),
                        value)
           : ParseFloat(cell, value))) {
    return true;
  }
  const std::optional<double> seconds = ParseDateCell(cell, order);
  if (seconds.has_value()) value = static_cast<float>(*seconds);
  return seconds.has_value();
}

bool IsMissingNumber(absl::string_view cell) {
  return IsMissingValue(cell) || cell == "NaT" ||
         absl::StartsWith(cell, "0000-00-00");
}

bool IsMissingCell(absl::string_view cell, bool literal) {
  return literal ? cell.empty() : IsMissingValue(cell);
}

uint64_t CellKey(uint64_t column_key, absl::string_view cell, int key_version,
                 bool literal) {
  if (literal) {
    const absl::string_view word = StripPadding(cell);
    if (IsMissingValue(word)) return column_key + Mix64(NameKey(word));
  }
  return CategoryKey(column_key, cell, key_version);
}

bool AppendItems(absl::string_view cell, uint64_t column_key, uint32_t field,
                 const ExampleFormat& format, std::vector<Feature>& features,
                 bool literal) {
  if (IsMissingCell(cell, literal)) return true;  // N/A may have the separator
  const size_t first = features.size();
  const auto append = [&](const auto& items) {
    for (const absl::string_view item : items) {
      if (IsMissingCell(StripPadding(item), literal)) continue;
      features.push_back(
          {CellKey(column_key, item, format.key_version, literal), 1, field});
    }
  };
  if (IsListCell(cell, format)) {
    const auto items = ParseListCell(cell, format.separator);
    if (!items.has_value()) return false;
    append(*items);
  } else {
    append(absl::StrSplit(cell, format.separator));
  }
  SortItems(first, features);
  return true;
}

void SortItems(size_t first, std::vector<Feature>& features) {
  const auto begin = features.begin() + static_cast<ptrdiff_t>(first);
  std::ranges::sort(begin, features.end(), {}, &Feature::key);
  const auto same = [](const Feature& a, const Feature& b) {
    return a.key == b.key;
  };
  features.erase(std::unique(begin, features.end(), same), features.end());
}

}  // namespace paramo
