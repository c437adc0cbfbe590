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

TotalRows::Sign TotalRows::FindSign(absl::Span<const absl::string_view> cells) {
  const auto empty = [](absl::string_view cell) { return cell.empty(); };
  const auto* first = std::find_if_not(cells.begin(), cells.end(), empty);
  if (first != cells.end() && IsTotalWord(*first)) return Sign::kTotalWord;
  return std::any_of(cells.begin(), cells.end(), empty) ? Sign::kEmptyCell
                                                        : Sign::kNone;
}

bool TotalRows::Observe(Sign sign, absl::Span<const float> numbers,
                        size_t line) {
  size_t present = 0;
  size_t sums = 0;
  for (size_t f = 0; sign != Sign::kNone && f < numbers.size(); ++f) {
    const double size = std::abs(numbers[f]);
    present += size > 0;
    // A value of ordinary size can equal the sum by chance.
    sums +=
        size > 4 * largest_[f] && std::abs(numbers[f] - sums_[f]) < 1e-6 * size;
  }
  // So can a large count among the first rows, but hardly in the last row.
  const bool has_word = sign == Sign::kTotalWord;
  const bool is_sum = has_word ? sums > 0 : sums >= 2 && sums == present;
  if (is_sum && certain_line_ == 0) certain_line_ = line;
  word_rows_ += has_word;
  const bool ends_table =
      has_word ? word_rows_ == 1 : sums > 0 && sums == present;
  final_line_ = ends_table ? line : 0;
  suspect_line_ = sums > 0 && !is_sum ? line : 0;
  for (size_t f = 0; f < numbers.size(); ++f) {
    sums_[f] += numbers[f];
    largest_[f] = std::max<double>(largest_[f], std::abs(numbers[f]));
  }
  return is_sum || has_word;
}

size_t TotalRows::FindCertainTotal(bool is_end_of_file) const {
  return certain_line_ == 0 && is_end_of_file ? final_line_ : certain_line_;
}

}  // namespace paramo
