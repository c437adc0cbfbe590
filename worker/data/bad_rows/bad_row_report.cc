#include "worker/data/bad_rows/bad_row_report.h"

#include <algorithm>
#include <numeric>
#include <span>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "common/base/log.h"
#include "worker/data/files/example_files.h"
#include "worker/data/record_bytes.h"

namespace paramo {
namespace {

constexpr uint64_t kPlacesPerCause = 3;

// In the order of BadCause.
constexpr struct {
  const char* key;
  const char* what;
} kBadCauseTexts[] = {
    {"columns", "with too few or too many columns"},
    {"quotes", "with unbalanced quotes"},
    {"number", "with a bad number"},
    {"label", "with a bad label"},
    {"weight", "with a bad weight"},
    {"feature", "with a malformed feature"},
    {"encoding", "with text that is not UTF-8"},
};
static_assert(std::size(kBadCauseTexts) ==
              static_cast<size_t>(BadCause::kCount));

// Unfinished jobs store a block's record, which has words for six counts. The
// seventh count is in the word that holds the number of places, above that
// number.
using StoredCounts = std::array<uint64_t, 6>;
constexpr int kPlacesBits = 8;
static_assert(static_cast<size_t>(BadCause::kEncoding) == 6 &&
              static_cast<size_t>(BadCause::kCount) == 7);

bool TakeBlockBadRows(absl::string_view& record, BlockBadRows& block) {
  using record_bytes::Take;
  StoredCounts counts = {};
  uint64_t word = 0;
  if (!Take(record, counts) || !Take(record, block.lines) ||
      !Take(record, word)) {
    return false;
  }
  std::ranges::copy(counts, block.counts.by_cause.begin());
  block.counts[BadCause::kEncoding] = word >> kPlacesBits;
  for (uint64_t places = word % (1 << kPlacesBits); places > 0; --places) {
    BlockBadRows::Place& place = block.places.emplace_back();
    uint64_t cause = 0;
    if (!Take(record, cause) || cause >= std::size(kBadCauseTexts) ||
        !Take(record, place.line) ||
        !record_bytes::TakeList(record, place.problem)) {
      return false;
    }
    place.cause = static_cast<BadCause>(cause);
  }
  return true;
}

// Returns "file:line: problem" for the first few rows of each cause.
std::vector<std::string> ListFirstPlaces(
    std::span<const DataBlock> blocks, std::span<const BlockBadRows> skipped) {
  std::vector<std::string> texts;
  BadRowCounts listed;
  uint64_t lines_before = 0;  // in the same file
  for (size_t b = 0; b < skipped.size(); ++b) {
    const DataBlock& block = blocks[b];
    if (block.begin == 0) lines_before = 0;
    for (const auto& [cause, line, problem] : skipped[b].places) {
      if (listed[cause]++ >= kPlacesPerCause) continue;
      texts.push_back(absl::StrCat(block.path,
                                   block.text != nullptr ? ":" : ": row ",
                                   lines_before + line, ": ", problem));
    }
    lines_before += skipped[b].lines;
  }
  return texts;
}

}  // namespace

uint64_t BadRowCounts::Total() const {
  return std::reduce(by_cause.begin(), by_cause.end());
}

std::string BadRowCounts::Describe() const {
  std::string text;
  for (size_t cause = 0; cause < by_cause.size(); ++cause) {
    if (by_cause[cause] == 0) continue;
    absl::StrAppend(&text, text.empty() ? "" : ", ", by_cause[cause], " ",
                    kBadCauseTexts[cause].what);
  }
  return text;
}

std::vector<std::pair<std::string, double>> BadRowCounts::ListFigures(
    const BadRowLimit& limit) const {
  std::vector<std::pair<std::string, double>> figures;
  if (limit.allows_any()) figures.emplace_back("bad_rows", Total());
  for (size_t cause = 0; cause < by_cause.size(); ++cause) {
    if (by_cause[cause] == 0) continue;
    figures.emplace_back(absl::StrCat("bad_rows_", kBadCauseTexts[cause].key),
                         by_cause[cause]);
  }
  return figures;
}

void BlockBadRows::Add(const BadRow& row, uint64_t line) {
  if (counts[row.cause]++ < kPlacesPerCause) {
    places.push_back({row.cause, line, row.problem});
  }
}

void KeepFirstPlaces(std::vector<BlockBadRows>& blocks) {
  BadRowCounts seen;
  for (BlockBadRows& block : blocks) {
    for (BlockBadRows::Place& place : std::exchange(block.places, {})) {
      if (seen[place.cause]++ >= kPlacesPerCause) continue;
      block.places.push_back(std::move(place));
    }
  }
}

std::string EncodeBadRows(std::span<const BlockBadRows> blocks) {
  using record_bytes::Put;
  std::string record;
  for (const BlockBadRows& block : blocks) {
    StoredCounts counts = {};
    std::copy_n(block.counts.by_cause.begin(), counts.size(), counts.begin());
    Put(counts, record);
    Put(block.lines, record);
    Put(block.counts.by_cause.back() << kPlacesBits | block.places.size(),
        record);
    for (const auto& [cause, line, problem] : block.places) {
      Put(static_cast<uint64_t>(cause), record);
      Put(line, record);
      record_bytes::PutList(problem, record);
    }
  }
  return record;
}

absl::StatusOr<std::vector<BlockBadRows>> DecodeBadRows(
    absl::string_view record) {
  std::vector<BlockBadRows> blocks;
  while (!record.empty()) {
    if (TakeBlockBadRows(record, blocks.emplace_back())) continue;
    return absl::DataLossError("the survey's record of bad rows is malformed");
  }
  return blocks;
}

std::string DescribeLimit(const BadRowLimit& limit) {
  return absl::StrCat("data.max_bad_rows allows ",
                      limit.percent > 0 ? absl::StrFormat("%g%%", limit.percent)
                                        : absl::StrCat(limit.rows));
}

absl::StatusOr<BadRowCounts> ReportBadRows(
    std::span<const DataBlock> blocks, std::span<const BlockBadRows> skipped,
    uint64_t examples, const BadRowLimit& limit) {
  BadRowCounts counts;
  for (const BlockBadRows& block : skipped) {
    for (size_t cause = 0; cause < counts.by_cause.size(); ++cause) {
      counts.by_cause[cause] += block.counts.by_cause[cause];
    }
  }
  const uint64_t bad = counts.Total();
  if (bad == 0) return counts;
  for (const std::string& place : ListFirstPlaces(blocks, skipped)) {
    LogWarning("bad row: %s", place);
  }
  const double percent = 100.0 * bad / (bad + examples);
  const std::string summary = absl::StrFormat(
      "%d bad %s of %d (%.3g%%): %s", bad, bad == 1 ? "row" : "rows",
      bad + examples, percent, counts.Describe());
  if (bad > limit.rows && percent > limit.percent) {
    return absl::InvalidArgumentError(
        absl::StrCat("the data has ", summary, "; ", DescribeLimit(limit),
                     ". Correct the data or the job file, or raise the limit"));
  }
  LogWarning("skipped %s", summary);
  return counts;
}

}  // namespace paramo
