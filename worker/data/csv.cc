#include "worker/data/csv.h"

#include <algorithm>
#include <charconv>
#include <cmath>
#include <limits>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_replace.h"
#include "common/base/limits.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/hash/name_key.h"
#include "worker/data/csv_layout.h"
#include "worker/data/csv_row.h"
#include "worker/data/line_reader.h"

namespace paramo {
namespace {

bool IsEmpty(absl::string_view cell) { return cell.empty(); }

inline bool IsMissing(absl::string_view cell) {
  static constexpr absl::string_view kWords[] = {
      "na", "n/a", "nan", "null", "none", "#n/a", "<na>", "\\n", "?", "-"};
  if (cell.size() > 4) return false;
  if (cell.empty()) return true;
  return std::ranges::any_of(kWords, [&](absl::string_view word) {
    return (cell[0] | 0x20) == (word[0] | 0x20) &&
           absl::EqualsIgnoreCase(cell, word);
  });
}

// No-break spaces count as spaces.
uint64_t HashCategory(absl::string_view cell) {
  if (IsMissing(cell)) return NameKey("");
  if (!absl::StrContains(cell, '\xa0')) return NameKey(cell);
  return NameKey(absl::StrReplaceAll(cell, {{"\xc2\xa0", " "}}));
}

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

// Converts the rows of one file to examples. Borrows its arguments.
class RowParser {
 public:
  RowParser(LineReader& reader, const ExampleFormat& format,
            const CsvLayout& layout)
      : reader_(reader), format_(format), layout_(layout) {
    for (const auto* names : {&format.numeric, &format.categorical}) {
      for (const std::string& name : *names) keys_.push_back(NameKey(name));
    }
  }

  // Handles the row that starts with `line`.
  absl::Status Parse(absl::string_view line, const ExampleSink& sink) {
    PARAMO_RETURN_IF_ERROR(Split(line));
    const std::vector<absl::string_view>& cells = row_.cells();
    const size_t columns = layout_.names.size();
    // A row to predict may lack all values, and still needs its output line.
    if (std::ranges::all_of(cells, IsEmpty) &&
        (layout_.label || line.empty() || cells.size() != columns)) {
      return absl::OkStatus();
    }
    // Concatenated files repeat the header.
    if (std::equal(cells.begin(), cells.end(), layout_.names.begin(),
                   layout_.names.end(), absl::EqualsIgnoreCase)) {
      return absl::OkStatus();
    }
    if (cells.size() != columns) {
      return reader_.Error(absl::StrCat(
          "expected ", columns, " columns, found ", cells.size(),
          cells.size() > columns ? "; quote values that contain the delimiter"
                                 : ""));
    }
    if (layout_.label) {
      example_.label = cells[*layout_.label];
      if (IsMissing(example_.label)) {
        return reader_.Error("the label is missing in column " +
                             Quoted(format_.label));
      }
    }
    PARAMO_RETURN_IF_ERROR(ParseFeatures());
    return sink(example_, reader_);
  }

 private:
  absl::Status Split(absl::string_view line) {
    const size_t first_line = reader_.line();
    CsvRow::State state = row_.Split(line, layout_.delimiter);
    while (state == CsvRow::State::kOpenQuote &&
           row_.buffered_bytes() <= kDataLineBytesMax) {
      PARAMO_ASSIGN_OR_RETURN(const bool more, reader_.Next(line));
      if (!more) break;
      state = row_.Continue(line);
    }
    if (state == CsvRow::State::kComplete) return absl::OkStatus();
    return absl::InvalidArgumentError(absl::StrCat(
        reader_.path(), ":", first_line, ": ",
        state == CsvRow::State::kOpenQuote
            ? "a quoted value has no closing quote"
            : "text follows a closing quote; write an inner quote as \"\""));
  }

  absl::Status ParseFeatures() {
    example_.features.resize(keys_.size());
    Feature* out = example_.features.data();
    uint32_t field = 0;
    for (; field < format_.numeric.size(); ++field) {
      const absl::string_view cell = row_.cells()[layout_.fields[field]];
      if (float value = 0; !cell.empty() && ParseNumber(cell, value)) {
        *out++ = {keys_[field], value, field};
      } else if (!IsMissing(cell)) {
        return NotANumber(field, cell);
      }
    }
    for (; field < keys_.size(); ++field) {
      absl::string_view cell = row_.cells()[layout_.fields[field]];
      *out++ = {keys_[field] + Mix64(HashCategory(cell)), 1, field};
    }
    example_.features.resize(out - example_.features.data());
    return absl::OkStatus();
  }

  bool ParseNumber(absl::string_view cell, float& value) const {
    if (!format_.decimal_comma) return ParseFloat(cell, value);
    return ParseFloat(absl::StrReplaceAll(cell, {{",", "."}, {".", ","}}),
                      value);
  }

  absl::Status NotANumber(size_t field, absl::string_view cell) const {
    return reader_.Error(absl::StrCat(
        Quoted(cell), " in column ", Quoted(format_.numeric[field]),
        " is not a finite number; ",
        absl::StrContains(cell, format_.decimal_comma ? '.' : ',')
            ? "remove thousands separators, and set data.decimal to the "
              "file's decimal mark (point or comma)"
            : "write a plain number, or list the column in data.categorical"));
  }

  LineReader& reader_;
  const ExampleFormat& format_;
  const CsvLayout& layout_;
  std::vector<uint64_t> keys_;  // of each field's name
  CsvRow row_;
  Example example_;
};

}  // namespace

absl::Status ReadCsv(LineReader& reader, const ExampleFormat& format,
                     const ExampleSink& sink) {
  absl::string_view line;
  PARAMO_ASSIGN_OR_RETURN(const auto layout,
                          FindCsvLayout(reader, format, line));
  if (!layout.has_value()) return absl::OkStatus();
  RowParser parser(reader, format, *layout);
  for (bool more = true; more;) {
    PARAMO_RETURN_IF_ERROR(parser.Parse(line, sink));
    PARAMO_ASSIGN_OR_RETURN(more, reader.Next(line));
  }
  return absl::OkStatus();
}

}  // namespace paramo
