#include "worker/data/formats/csv_splitter.h"

#include <algorithm>
#include <utility>

#include "common/base/limits.h"
#include "common/base/status.h"

namespace paramo {
namespace {

// If bad rows are skipped, each unclosed quote costs a search of this length,
// and two stray quotes can hide no more rows than this.
constexpr size_t kTolerantRowLinesMax = 1000;

}  // namespace

CsvSplitter::CsvSplitter(const LineReader& reader, const ExampleFormat& format,
                         const CsvLayout& layout)
    : reader_(reader),
      layout_(layout),
      skips_bad_rows_(format.max_bad_rows.allows_any()),
      trusts_quotes_(format.stated.quote),
      row_(format.quote, format.escape) {}

absl::StatusOr<CsvSplitter::Outcome> CsvSplitter::Split(const TextLines& lines,
                                                        size_t& line) {
  CsvRow::State state = row_.Split(lines.line(line), layout_.delimiter);
  size_t row_lines = 1;
  filled_lines_ = row_like_lines_ = 0;
  if (state == CsvRow::State::kOpenQuote) CountLine(lines.line(line));
  for (; MayContinue(state, row_lines); ++row_lines) {
    if (line + 1 == lines.end()) {
      if (!lines.last) return Outcome::kNeedsLines;
      if (reader_.ends_early()) return LookBehindRange(row_lines);
      break;
    }
    state = row_.Continue(lines.line(++line));
    CountLine(lines.line(line));
  }
  return Judge(state, row_lines);
}

// Tells a stray quote from a value that the end of the range has cut.
absl::StatusOr<CsvSplitter::Outcome> CsvSplitter::LookBehindRange(
    size_t row_lines) {
  LineReader rest = reader_.OpenRest();
  CsvRow::State state = CsvRow::State::kOpenQuote;
  for (; MayContinue(state, row_lines); ++row_lines) {
    absl::string_view line;
    PARAMO_ASSIGN_OR_RETURN(const bool more, rest.Next(line));
    if (!more) break;
    state = row_.Continue(line);
    CountLine(line);
  }
  const Outcome outcome = Judge(state, row_lines);
  return outcome == Outcome::kComplete ? Outcome::kCut : outcome;
}

bool CsvSplitter::MayContinue(CsvRow::State state, size_t row_lines) const {
  return state == CsvRow::State::kOpenQuote &&
         row_.buffered_bytes() <= kDataLineBytesMax &&
         (!skips_bad_rows_ || row_lines < kTolerantRowLinesMax);
}

void CsvSplitter::CountLine(absl::string_view line) {
  if (line.empty()) return;
  ++filled_lines_;
  row_like_lines_ += std::cmp_equal(
      std::ranges::count(line, layout_.delimiter) + 1, layout_.names.size());
}

// Prose has commas, so a few lines of it may have the right number by chance.
bool CsvSplitter::HasSwallowedRows() const {
  constexpr size_t kDelimitersMin = 4;
  const size_t delimiters = layout_.names.size() - 1;
  if (trusts_quotes_ || row_like_lines_ < 2 || delimiters == 0 ||
      10 * row_like_lines_ < 9 * filled_lines_) {
    return false;
  }
  return layout_.delimiter == '\t' ||
         (row_like_lines_ >= 3 &&
          (row_like_lines_ - 1) * delimiters >= kDelimitersMin);
}

CsvSplitter::Outcome CsvSplitter::Judge(CsvRow::State state,
                                        size_t row_lines) const {
  if (state == CsvRow::State::kOpenQuote) return Outcome::kUnclosedQuote;
  const bool is_complete = state == CsvRow::State::kComplete;
  // After a torn line, the closing quote belongs to another row.
  if (skips_bad_rows_ && row_lines > 1 &&
      !(is_complete && row_.cells().size() == layout_.names.size())) {
    return Outcome::kUnclosedQuote;
  }
  if (is_complete && HasSwallowedRows()) return Outcome::kSwallowsRows;
  return is_complete ? Outcome::kComplete : Outcome::kTextAfterQuote;
}

}  // namespace paramo
