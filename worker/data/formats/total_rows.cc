#include "worker/data/formats/total_rows.h"

#include <algorithm>
#include <cmath>

#include "absl/strings/match.h"
#include "absl/strings/strip.h"

namespace paramo {
namespace {

bool IsTotalWord(absl::string_view cell) {
  static constexpr absl::string_view kWords[] = {
      "total", "totals", "subtotal", "grand total",   "totale",
      "sum",   "summe",  "gesamt",   "gesamtergebnis"};
  absl::ConsumeSuffix(&cell, ":");
  return std::ranges::any_of(kWords, [&](absl::string_view word) {
    return cell.size() == word.size() && absl::EqualsIgnoreCase(cell, word);
  });
}

}  // namespace

bool TotalRows::Observe(absl::Span<const absl::string_view> cells,
                        absl::Span<const Feature> features) {
  bool is_sum = false;
  for (const Feature& feature : features) {
    if (feature.field >= sums_.size()) break;
    Sum& sum = sums_[feature.field];
    const double size = std::abs(feature.value);
    // A value of ordinary size can equal the sum by chance.
    is_sum |= size > 4 * sum.largest &&
              std::abs(feature.value - sum.value) < 1e-6 * size;
    sum = {sum.value + feature.value, std::max(sum.largest, size)};
  }
  const auto empty = [](absl::string_view cell) { return cell.empty(); };
  const auto* first = std::find_if_not(cells.begin(), cells.end(), empty);
  return (first != cells.end() && IsTotalWord(*first)) ||
         (is_sum && std::any_of(cells.begin(), cells.end(), empty));
}

}  // namespace paramo
