#include "worker/data/formats/csv_layout.h"

#include <utility>

#include "absl/container/flat_hash_map.h"
#include "absl/strings/ascii.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/status.h"
#include "worker/data/files/folder_columns.h"
#include "worker/data/files/line_reader.h"
#include "worker/data/formats/csv_row.h"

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

}  // namespace

absl::StatusOr<std::optional<CsvLayout>> FindCsvLayout(
    LineReader& reader, const ExampleFormat& format, absl::string_view& line) {
  absl::Status error;  // of the candidate that came closest
  std::pair<size_t, size_t> best;
  CsvRow row(format.quote, format.escape);
  size_t blank_lines = 0;
  // Without a header, a skipped line could be a damaged example.
  size_t attempts = format.columns.empty() ? kTitleLinesMax + 1 : 1;
  while (attempts > 0) {
    PARAMO_ASSIGN_OR_RETURN(const bool more, reader.Next(line));
    if (!more) break;
    if (absl::StripAsciiWhitespace(line).empty()) {
      ++blank_lines;
      continue;
    }
    --attempts;
    Candidate header = format.columns.empty()
                           ? Candidate()
                           : BestHeader(format, reader.path(), line);
    if (header.found > 0 && header.problem.empty()) {
      header.layout.blank_lines = blank_lines;
      return std::move(header.layout);
    }
    // In training, the label tells whether such a row is an example.
    if (header.found > 1 && !format.needs_label) {
      return reader.Error(header.problem);
    }
    for (const char delimiter : format.delimiters) {
      if (row.Split(line, delimiter) != CsvRow::State::kComplete) {
        error.Update(reader.Error(absl::StrCat(
            "the first row has unbalanced quotes", kQuotingAdvice)));
        continue;
      }
      Candidate candidate =
          Match(format, reader.path(), row, format.columns.empty());
      candidate.layout.resembles_header = header.found > 0;
      candidate.layout.delimiter = delimiter;
      candidate.layout.blank_lines = blank_lines;
      candidate.layout.title_lines = reader.line() - 1 - blank_lines;
      if (candidate.problem.empty()) return std::move(candidate.layout);
      const std::pair score(candidate.found, row.cells().size());
      if (score <= best) continue;
      best = score;
      error = reader.Error(candidate.problem);
    }
  }
  PARAMO_RETURN_IF_ERROR(error);
  return std::optional<CsvLayout>();
}

}  // namespace paramo
