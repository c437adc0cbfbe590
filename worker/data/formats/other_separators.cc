#include "worker/data/formats/other_separators.h"

#include <algorithm>
#include <optional>
#include <string>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/str_format.h"
#include "common/base/log.h"
#include "common/features/column_profile.h"
#include "common/text/feature_key.h"
#include "common/text/unicode.h"

namespace paramo {
namespace {

// Returns the candidate that is in at least 10 cells, in a tenth of all cells,
// and in 100 times as many cells as data.separator.
std::optional<size_t> FindOtherSeparator(const SeparatorCounts& counts) {
  const auto* most = std::ranges::max_element(counts.with_candidate);
  if (*most < 10 || *most * 10 < counts.cells || *most < 100 * counts.split) {
    return std::nullopt;
  }
  return most - counts.with_candidate.begin();
}

std::string QuoteForYaml(char c) {
  if (c == '\t') return R"("\t")";
  return absl::ascii_isprint(c) ? absl::StrFormat("\"%c\"", c)
                                : absl::StrFormat(R"("\x%02x")", c);
}

}  // namespace

void SeparatorCounts::Observe(absl::string_view cell,
                              absl::string_view separator, uint64_t times) {
  if (IsMissingValue(cell) || IsBracketed(cell)) return;
  cells += times;
  if (absl::StrContains(cell, separator)) {
    split += times;
    return;
  }
  if (std::ranges::all_of(cell, absl::ascii_isalnum)) return;
  for (size_t i = 0; i < kCandidates.size(); ++i) {
    if (absl::StrContains(cell, kCandidates[i])) with_candidate[i] += times;
  }
}

void SeparatorCounts::Add(const SeparatorCounts& other) {
  cells += other.cells;
  split += other.split;
  for (size_t i = 0; i < with_candidate.size(); ++i) {
    with_candidate[i] += other.with_candidate[i];
  }
}

void AddSeparators(const ColumnSeparators& part, ColumnSeparators& sum) {
  sum.resize(std::max(sum.size(), part.size()));
  for (size_t c = 0; c < part.size(); ++c) sum[c].Add(part[c]);
}

void SeparatorWarning::Observe(const ColumnSeparators& block) {
  AddSeparators(block, sum_);
  for (size_t c = 0; c < sum_.size(); ++c) {
    const SeparatorCounts& counts = sum_[c];
    const std::optional<size_t> other = FindOtherSeparator(counts);
    if (has_warned_[c] || !other.has_value()) continue;
    has_warned_[c] = true;
    const std::string text = QuoteForYaml(SeparatorCounts::kCandidates[*other]);
    LogWarning(
        "column %s is multi-valued, but of %d cells, %d have the separator %s "
        "and %d have %s, so a whole cell is read as one category. If %s "
        "separates the items, set `data.separator: %s`",
        Quoted(format_.multi_valued[c]), counts.cells, counts.split,
        Quoted(format_.separator), counts.with_candidate[*other], text, text,
        text);
  }
}

}  // namespace paramo
