#include "worker/data/csv_layout.h"

#include <utility>

#include "absl/container/flat_hash_map.h"
#include "absl/strings/ascii.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/data/csv_row.h"
#include "worker/data/line_reader.h"

namespace paramo {
namespace {

constexpr size_t kTitleLinesMax = 30;

// One way to read a line as the header.
struct Candidate {
  CsvLayout layout;
  size_t found = 0;     // of the job's columns
  std::string problem;  // empty if the line fits
};

// An exact name is preferred to one that differs in case.
void LocateColumns(const ExampleFormat& format, Candidate& candidate) {
  CsvLayout& layout = candidate.layout;
  absl::flat_hash_map<std::string, std::vector<size_t>> columns;
  for (size_t c = 0; c < layout.names.size(); ++c) {
    columns[absl::AsciiStrToLower(layout.names[c])].push_back(c);
  }
  const auto locate = [&](const std::string& name) -> size_t {
    std::vector<size_t> matches = columns[absl::AsciiStrToLower(name)];
    candidate.found += !matches.empty();
    if (matches.size() > 1) {
      std::erase_if(matches, [&](size_t c) { return layout.names[c] != name; });
    }
    if (matches.size() == 1) return matches[0];
    if (candidate.problem.empty()) {
      candidate.problem = absl::StrCat(
          "the header has ", matches.empty() ? "no" : "more than one",
          " column ", Quoted(name), "; its columns are ",
          Printable(absl::StrJoin(layout.names, ", "), 300));
    }
    return 0;
  };
  if (format.needs_label) layout.label = locate(format.label);
  for (const auto* names : {&format.numeric, &format.categorical}) {
    for (const std::string& name : *names)
      layout.fields.push_back(locate(name));
  }
}

Candidate Match(const ExampleFormat& format, const CsvRow& row) {
  Candidate candidate;
  std::vector<std::string>& names = candidate.layout.names;
  const size_t cells = row.cells().size();
  if (format.columns.empty()) {
    for (const absl::string_view cell : row.cells()) names.emplace_back(cell);
  } else {
    names = format.columns;
    if (!format.needs_label && cells + 1 == names.size()) {
      std::erase(names, format.label);
    }
    if (cells != names.size()) {
      candidate.problem =
          absl::StrCat("expected ", names.size(), " columns, found ", cells);
    }
  }
  LocateColumns(format, candidate);
  if (candidate.found == 0) {
    candidate.problem += ". If the file has no header, set data.columns";
  }
  return candidate;
}

}  // namespace

absl::StatusOr<std::optional<CsvLayout>> FindCsvLayout(
    LineReader& reader, const ExampleFormat& format, absl::string_view& line) {
  absl::Status error;  // of the candidate that came closest
  std::pair<size_t, size_t> best;
  CsvRow row;
  // Without a header, a skipped line could be a damaged example.
  size_t attempts = format.columns.empty() ? kTitleLinesMax + 1 : 1;
  while (attempts > 0) {
    PARAMO_ASSIGN_OR_RETURN(const bool more, reader.Next(line));
    if (!more) break;
    if (absl::StripAsciiWhitespace(line).empty()) continue;
    --attempts;
    for (const char delimiter : format.delimiters) {
      if (row.Split(line, delimiter) != CsvRow::State::kComplete) {
        error.Update(reader.Error("the first row has unbalanced quotes"));
        continue;
      }
      Candidate candidate = Match(format, row);
      candidate.layout.delimiter = delimiter;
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
