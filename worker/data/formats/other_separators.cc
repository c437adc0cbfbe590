#include "worker/data/formats/other_separators.h"

#include <algorithm>
#include <optional>
#include <span>
#include <string>

#include "absl/strings/ascii.h"
#include "absl/strings/escaping.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "common/base/log.h"
#include "common/features/column_profile.h"
#include "common/features/list_cells.h"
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

// A whole number does not count, because age:25 is a usual category.
bool EndsWithWeight(absl::string_view cell) {
  size_t at = cell.find_last_not_of("]})'\"");
  for (const char mark : {'.', ':'}) {
    const size_t before = cell.find_last_not_of("0123456789", at);
    if (before == absl::string_view::npos || before == 0 || before == at ||
        cell[before] != mark) {
      return false;
    }
    at = before - 1;
  }
  return true;
}

std::string ExplainOtherSeparator(const SeparatorCounts& counts, size_t other,
                                  const std::string& separator) {
  const std::string text = QuoteForYaml(SeparatorCounts::kCandidates[other]);
  return absl::StrFormat(
      "of %d cells, %d have the separator %s and %d have %s, so a whole cell "
      "would be one category. If %s separates the items, set `data.separator: "
      "%s`",
      counts.cells, counts.split, Quoted(separator),
      counts.with_candidate[other], text, text, text);
}

std::string ExplainWeights(const SeparatorCounts& counts) {
  return absl::StrFormat(
      "%d of its %d cells have items with weights, such as 17:0.5, and each "
      "weight would make a new category. Remove the weights, or use the format "
      "libsvm; if the numbers belong to the names, replace the colon",
      counts.weighted, counts.values);
}

}  // namespace

void SeparatorCounts::Observe(absl::string_view cell,
                              const ExampleFormat& format, uint64_t times) {
  if (IsMissingValue(cell)) return;
  values += times;
  if (EndsWithWeight(cell)) weighted += times;
  if (IsBracketed(cell) || IsListCell(cell, format)) return;
  cells += times;
  if (absl::StrContains(cell, format.separator)) {
    split += times;
    return;
  }
  if (std::ranges::all_of(cell, absl::ascii_isalnum)) return;
  for (size_t i = 0; i < kCandidates.size(); ++i) {
    if (absl::StrContains(cell, kCandidates[i])) with_candidate[i] += times;
  }
}

void SeparatorCounts::Add(const SeparatorCounts& other) {
  values += other.values;
  weighted += other.weighted;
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

absl::Status SeparatorCheck::Observe(const ColumnSeparators& block,
                                     std::span<const uint64_t> unseen) {
  AddSeparators(block, sum_);
  for (size_t c = 0; c < sum_.size(); ++c) {
    const SeparatorCounts& counts = sum_[c];
    const std::optional<size_t> other = FindOtherSeparator(counts);
    const bool has_weights =
        counts.weighted >= 10 && 2 * counts.weighted > counts.values;
    if (!has_weights && !other.has_value()) continue;
    const uint64_t suspects =
        has_weights ? counts.weighted : counts.with_candidate[*other];
    if (!unseen.empty() && 2 * unseen[c] <= suspects) continue;
    const std::string problem = absl::StrFormat(
        "column %s is multi-valued, but %s", Quoted(format_.multi_valued[c]),
        has_weights ? ExplainWeights(counts)
                    : ExplainOtherSeparator(counts, *other, format_.separator));
    // An older model may have learned such items, and no setting allows them.
    if (has_weights && format_.reads_lists()) {
      return absl::InvalidArgumentError(problem);
    }
    if (!has_weights && !format_.stated.separator) {
      return absl::InvalidArgumentError(absl::StrCat(
          problem, " in the job file, and otherwise `data.separator: \"",
          absl::CHexEscape(format_.separator), "\"`"));
    }
    if (!has_warned_[c]) LogWarning("%s", problem);
    has_warned_[c] = true;
  }
  return absl::OkStatus();
}

}  // namespace paramo
