#include "worker/data/formats/csv_layout.h"

#include <utility>

#include "absl/container/flat_hash_map.h"
#include "absl/strings/ascii.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/status.h"
#include "worker/data/files/folder_columns.h"
#include "worker/data/files/line_reader.h"
#include "worker/data/formats/bad_row.h"
#include "worker/data/formats/csv_row.h"
#include "worker/data/formats/text_encoding.h"

namespace paramo {
namespace {

constexpr size_t kTitleLinesMax = 30;

// One way to read a line as the header.
struct Candidate {
  CsvLayout layout;
  size_t found = 0;     // of the job's columns, in the line
  std::string problem;  // empty if the line fits
};

std::string Folded(absl::string_view name) {
  return absl::AsciiStrToLower(NormalizeText(name));
}

// An exact name is preferred to one that differs in case.
void LocateColumns(const ExampleFormat& format, const std::string& path,
                   Candidate& candidate) {
  CsvLayout& layout = candidate.layout;
  std::vector<std::string> names = layout.names;
  layout.folder_values = AddFolderColumns(path, names);
  absl::flat_hash_map<std::string, std::vector<size_t>> columns;
  for (size_t c = 0; c < names.size(); ++c) {
    columns[Folded(names[c])].push_back(c);
  }
  const auto locate = [&](const std::string& name) -> size_t {
    std::vector<size_t> matches = columns[Folded(name)];
    const bool present = !matches.empty();
    candidate.found += present && matches[0] < layout.names.size();
    if (matches.size() > 1) {
      std::erase_if(matches, [&](size_t c) { return names[c] != name; });
    }
    if (matches.size() == 1) return matches[0];
    if (candidate.problem.empty()) {
      candidate.problem =
          absl::StrCat("the header has ", present ? "more than one" : "no",
                       " column ", Quoted(name), "; its columns are ",
                       Readable(absl::StrJoin(names, ", "), 300));
    }
    return 0;
  };
  if (format.needs_label) {
    layout.label = locate(format.label);
    const bool unweighted =
        format.weight.empty() ||
        (format.weight_is_optional && columns[Folded(format.weight)].empty());
    if (!unweighted) layout.weight = locate(format.weight);
    if (format.reads_group()) layout.group = locate(format.group);
    if (!format.split_id.empty()) {
      const std::vector<size_t>& ids = columns[Folded(format.split_id)];
      if (!ids.empty()) layout.id = ids[0];
    }
  } else if (!format.id.empty()) {
    layout.id = locate(format.id);
  }
  std::vector<std::string> absent;
  for (const auto* list :
       {&format.numeric, &format.categorical, &format.multi_valued}) {
    for (const std::string& name : *list) {
      const bool present = !columns[Folded(name)].empty();
      layout.fields.push_back(present ? locate(name) : names.size());
      if (!present) absent.push_back(name);
    }
  }
  if (absent.empty() || !candidate.problem.empty()) return;
  layout.folder_values.emplace_back();
  // A line that names no column is no header.
  if (format.absent_is_missing && candidate.found > 0) return;
  locate(absent[0]);
  if (candidate.found > 0) candidate.problem += kAbsentColumnAdvice;
}

Candidate Match(const ExampleFormat& format, const std::string& path,
                const CsvRow& row, bool as_header) {
  Candidate candidate;
  std::vector<std::string>& names = candidate.layout.names;
  const size_t cells = row.cells().size();
  if (as_header) {
    for (const absl::string_view cell : row.cells()) names.emplace_back(cell);
  } else {
    names = format.columns;
    if ((!format.needs_label || format.weight_is_optional) &&
        cells < names.size()) {
      if (!format.needs_label) std::erase(names, format.label);
      if (cells < names.size() && !format.weight.empty()) {
        std::erase(names, format.weight);
      }
      if (cells != names.size()) names = format.columns;
    }
    if (cells != names.size()) {
      candidate.problem =
          absl::StrCat("expected ", names.size(), " columns, found ", cells);
    }
  }
  LocateColumns(format, path, candidate);
  if (candidate.found == 0 && !candidate.problem.empty()) {
    candidate.problem += ". If the file has no header, set data.columns";
  }
  return candidate;
}

// Returns the reading of `line` as a header that names most of the columns.
Candidate BestHeader(const ExampleFormat& format, const std::string& path,
                     absl::string_view line) {
  Candidate best;
  CsvRow row(format.quote, format.escape);
  for (const char delimiter : format.delimiters) {
    if (row.Split(line, delimiter) != CsvRow::State::kComplete) continue;
    Candidate candidate = Match(format, path, row, /*as_header=*/true);
    candidate.layout.delimiter = delimiter;
    if (candidate.found > best.found) best = std::move(candidate);
  }
  return best;
}

// Tries lines as the header or the first row. Borrows its arguments.
class LayoutSearch {
 public:
  LayoutSearch(const LineReader& reader, const ExampleFormat& format)
      : reader_(reader), format_(format) {}

  // Returns the layout of `line`, which the reader returned last, if it fits.
  absl::StatusOr<std::optional<CsvLayout>> Try(absl::string_view line) {
    Candidate header = format_.columns.empty()
                           ? Candidate()
                           : BestHeader(format_, reader_.path(), line);
    const bool is_header = header.found > 0 && header.problem.empty();
    // A header is no bad row, because no row can be read without it.
    if (is_header || format_.columns.empty()) {
      if (auto bad = CheckLineEncoding(line))
        return reader_.Error(bad->problem);
    }
    if (is_header) return std::move(header.layout);
    // In training, the label tells whether such a row is an example.
    if (header.found > 1 && !format_.needs_label) {
      return reader_.Error(header.problem);
    }
    CsvRow row(format_.quote, format_.escape);
    for (const char delimiter : format_.delimiters) {
      if (row.Split(line, delimiter) != CsvRow::State::kComplete) {
        error_.Update(Refuse(absl::StrCat("the first row has unbalanced quotes",
                                          kQuotingAdvice)));
        continue;
      }
      Candidate candidate =
          Match(format_, reader_.path(), row, format_.columns.empty());
      candidate.layout.resembles_header = header.found > 0;
      candidate.layout.delimiter = delimiter;
      if (candidate.problem.empty()) return std::move(candidate.layout);
      const std::pair score(candidate.found, row.cells().size());
      if (score <= best_score_) continue;
      best_score_ = score;
      closest_delimiter_ = delimiter;
      error_ = row.cells().size() == candidate.layout.names.size()
                   ? reader_.Error(candidate.problem)
                   : Refuse(candidate.problem);
    }
    return std::optional<CsvLayout>();
  }

  // Of the candidate that came closest.
  const absl::Status& error() const { return error_; }
  char closest_delimiter() const { return closest_delimiter_; }

 private:
  // Returns the error of a line that may be a bad row.
  absl::Status Refuse(absl::string_view problem) const {
    const bool can_skip =
        !format_.columns.empty() && !format_.max_bad_rows.allows_any();
    return reader_.Error(absl::StrCat(problem, can_skip ? kBadRowAdvice : ""));
  }

  const LineReader& reader_;
  const ExampleFormat& format_;
  absl::Status error_;
  std::pair<size_t, size_t> best_score_;
  char closest_delimiter_ = format_.delimiters.front();
};

absl::Status CheckFolderValues(const ExampleFormat& format,
                               const std::string& path,
                               const CsvLayout& layout) {
  for (const size_t column : layout.fields) {
    if (column < layout.names.size() || format.key_version == 1) continue;
    const std::string& value =
        layout.folder_values[column - layout.names.size()];
    if (IsUtf8(value)) continue;
    return absl::InvalidArgumentError(
        absl::StrCat(path, ": the folder's value ", Quoted(value),
                     " is not UTF-8; rename the folder"));
  }
  return absl::OkStatus();
}

}  // namespace

absl::StatusOr<std::optional<CsvLayout>> FindCsvLayout(
    LineReader& reader, const ExampleFormat& format, absl::string_view& line) {
  LayoutSearch search(reader, format);
  const bool has_header = format.columns.empty();
  const bool skips_rows = !has_header && format.max_bad_rows.allows_any();
  std::vector<std::string> first_lines;
  size_t blank_lines = 0;
  // Without a header, a skipped line could be a damaged example.
  size_t attempts = has_header || skips_rows ? kTitleLinesMax + 1 : 1;
  while (attempts > 0) {
    PARAMO_ASSIGN_OR_RETURN(const bool more, reader.Next(line));
    if (!more) break;
    if (skips_rows) first_lines.emplace_back(line);
    if (absl::StripAsciiWhitespace(line).empty()) {
      ++blank_lines;
      continue;
    }
    --attempts;
    PARAMO_ASSIGN_OR_RETURN(std::optional<CsvLayout> layout, search.Try(line));
    if (!layout.has_value()) continue;
    PARAMO_RETURN_IF_ERROR(CheckFolderValues(format, reader.path(), *layout));
    layout->blank_lines = blank_lines;
    layout->title_lines = reader.line() - 1 - blank_lines;
    if (layout->title_lines > 0) layout->first_lines = std::move(first_lines);
    return layout;
  }
  if (search.error().ok()) return std::optional<CsvLayout>();
  if (!skips_rows || attempts == 0) return search.error();
  // The file is short, and all its rows are bad.
  Candidate given;
  given.layout.names = format.columns;
  given.layout.delimiter = search.closest_delimiter();
  given.layout.first_lines = std::move(first_lines);
  LocateColumns(format, reader.path(), given);
  if (!given.problem.empty()) return search.error();
  return std::move(given.layout);
}

}  // namespace paramo
