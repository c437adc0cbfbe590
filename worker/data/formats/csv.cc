#include "worker/data/formats/csv.h"

#include <algorithm>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/text/feature_key.h"
#include "common/text/unicode.h"
#include "worker/data/formats/cell_values.h"
#include "worker/data/formats/csv_row.h"
#include "worker/data/formats/date_cells.h"
#include "worker/data/formats/grouped_numbers.h"
#include "worker/data/formats/total_rows.h"

namespace paramo {
namespace {

bool IsEmpty(absl::string_view cell) { return cell.empty(); }

bool IsAscii(absl::string_view text) {
  uint8_t bits = 0;
  for (const char c : text) bits |= static_cast<uint8_t>(c);
  return bits < 0x80;
}

// Converts the rows of one file to examples. Borrows its arguments.
class RowParser {
 public:
  RowParser(LineReader& reader, const ExampleFormat& format,
            const CsvLayout& layout, const ExampleSink& sink, RowCounts& counts)
      : reader_(reader),
        format_(format),
        layout_(layout),
        sink_(sink),
        counts_(counts),
        row_(format.quote, format.escape) {
    for (const auto* names :
         {&format.numeric, &format.categorical, &format.multi_valued}) {
      for (const std::string& name : *names) {
        keys_.push_back(ColumnKey(name, format.key_version));
      }
    }
    example_.cells.resize(keys_.size());
  }

  // Handles the row that starts with `line`, whose number is `number`.
  absl::Status Parse(absl::string_view line, size_t number) {
    row_line_ = number;
    const bool ascii = IsAscii(line);
    PARAMO_RETURN_IF_ERROR(Split(line));
    if (ShouldSkip()) return absl::OkStatus();
    const size_t cells = row_.cells().size();
    if (cells != layout_.names.size()) {
      return Error(absl::StrCat(
          "expected ", layout_.names.size(), " columns, found ", cells,
          cells == 1 ? " in " + Quoted(row_.cells()[0]) : "",
          reader_.line() > number ? kQuotingAdvice
          : cells > layout_.names.size()
              ? "; quote values that contain the delimiter"
              : ""));
    }
    PARAMO_RETURN_IF_ERROR(ParseOtherColumns());
    PARAMO_RETURN_IF_ERROR(ParseFeatures());
    if (totals_.Observe(row_.cells(), example_.features)) {
      Count(Oddity::kTotalRow);
    }
    // Spreadsheets write semicolons where the decimal mark is a comma.
    if (layout_.delimiter == ';') grouped_.Observe(example_.cells, number);
    if (!ascii &&
        !std::all_of(example_.cells.begin(), example_.cells.end(), IsUtf8)) {
      Count(Oddity::kNotUtf8);
    }
    return sink_(example_, reader_);
  }

  absl::Status ParseRest() {
    for (absl::string_view line;;) {
      PARAMO_ASSIGN_OR_RETURN(const bool more, reader_.Next(line));
      if (!more) break;
      PARAMO_RETURN_IF_ERROR(Parse(line, reader_.line()));
    }
    const auto [cells, first_line] = grouped_.Count();
    counts_.Add(Oddity::kGroupedNumber, reader_, first_line, cells);
    return absl::OkStatus();
  }

  // Whether the line that FindCsvLayout stopped at names the columns.
  bool IsHeader(absl::string_view line) {
    row_.Split(line, layout_.delimiter);
    return EqualsHeader();
  }

 private:
  absl::Status Split(absl::string_view line) {
    CsvRow::State state = row_.Split(line, layout_.delimiter);
    while (state == CsvRow::State::kOpenQuote &&
           row_.buffered_bytes() <= kDataLineBytesMax) {
      PARAMO_ASSIGN_OR_RETURN(const bool more, reader_.Next(line));
      if (!more) break;
      counts_.Add(Oddity::kMultiLineValue, reader_, reader_.line());
      state = row_.Continue(line);
    }
    if (state == CsvRow::State::kComplete) return absl::OkStatus();
    if (state == CsvRow::State::kTextAfterQuote) {
      return Error(
          absl::StrCat("text follows a closing quote", kQuotingAdvice));
    }
    return Error(
        absl::StrCat("a quoted value has no closing quote", kQuotingAdvice,
                     reader_.ends_early()
                         ? ". If the value holds lines that look like rows, "
                           "compress the file, so that it is read whole"
                         : ""));
  }

  absl::string_view Cell(size_t column) const {
    const std::vector<absl::string_view>& cells = row_.cells();
    if (column < cells.size()) return cells[column];
    return StripPadding(layout_.folder_values[column - cells.size()]);
  }

  bool EqualsHeader() const {
    return std::equal(row_.cells().begin(), row_.cells().end(),
                      layout_.names.begin(), layout_.names.end(),
                      absl::EqualsIgnoreCase);
  }

  // A row to predict needs its output line even if it lacks all values. With
  // one column, any line can be such a row.
  bool ShouldSkip() {
    const size_t columns = layout_.names.size();
    const bool any_line = columns == 1 && !layout_.label;
    if (!layout_.label && row_.cells().size() == columns &&
        std::ranges::all_of(row_.cells(), IsMissingValue)) {
      Count(Oddity::kBlankValue);
      return false;
    }
    if (std::ranges::all_of(row_.cells(), IsEmpty)) {
      Count(layout_.label ? Oddity::kBlankRow : Oddity::kUnscoredRow);
      return true;
    }
    // Concatenated files repeat the header.
    if (!EqualsHeader()) return false;
    Count(any_line ? Oddity::kValueLikeHeader : Oddity::kRepeatedHeader);
    return !any_line;
  }

  absl::Status ParseOtherColumns() {
    if (layout_.id) example_.id = Cell(*layout_.id);
    if (layout_.label) {
      example_.label = Cell(*layout_.label);
      if (IsMissingValue(example_.label)) {
        return Error("the label is missing in column " + Quoted(format_.label));
      }
    }
    if (!layout_.weight) return absl::OkStatus();
    const absl::string_view cell = Cell(*layout_.weight);
    if (!ParseNumber(cell, example_.weight) || example_.weight < 0) {
      return Error(absl::StrCat("the weight in column ", Quoted(format_.weight),
                                " is ", cell.empty() ? "missing" : Quoted(cell),
                                "; expected a finite number of at least 0"));
    }
    return absl::OkStatus();
  }

  absl::Status ParseFeatures() {
    const size_t singles = keys_.size() - format_.multi_valued.size();
    example_.features.resize(singles);
    Feature* out = example_.features.data();
    const auto take = [&](uint32_t field) {
      return example_.cells[field] = Cell(layout_.fields[field]);
    };
    uint32_t field = 0;
    for (; field < format_.numeric.size(); ++field) {
      const absl::string_view cell = take(field);
      if (float value = 0; ParseNumber(cell, value)) {
        *out++ = {keys_[field], value, field};
      } else if (!IsMissingValue(cell)) {
        return NotANumber(field, cell);
      }
    }
    for (; field < singles; ++field) *out++ = Category(field, take(field));
    example_.features.resize(out - example_.features.data());
    for (; field < keys_.size(); ++field) AddItems(field, take(field));
    return absl::OkStatus();
  }

  Feature Category(uint32_t field, absl::string_view value) const {
    return {CategoryKey(keys_[field], value, format_.key_version), 1, field};
  }

  void AddItems(uint32_t field, absl::string_view cell) {
    if (absl::StartsWith(cell, "[") && absl::EndsWith(cell, "]")) {
      Count(Oddity::kListSyntax);
    }
    AppendItems(cell, keys_[field], field, format_, example_.features);
  }

  bool ParseNumber(absl::string_view cell, float& value) const {
    return ParseNumberCell(cell, format_.decimal_comma, value);
  }

  absl::Status NotANumber(size_t field, absl::string_view cell) const {
    const std::string subject = absl::StrCat(Quoted(cell), " in column ",
                                             Quoted(format_.numeric[field]));
    if (LooksLikeDate(cell)) return Error(subject + kUnreadableDate);
    return Error(absl::StrCat(
        subject, " is not a finite number; ",
        absl::StrContains(cell, format_.decimal_comma ? '.' : ',')
            ? "remove thousands separators, and set data.decimal to the "
              "file's decimal mark (point or comma)"
            : "write a plain number, or list the column in data.categorical"));
  }

  absl::Status Error(absl::string_view problem) const {
    return reader_.ErrorAt(row_line_, problem);
  }

  void Count(Oddity oddity) { counts_.Add(oddity, reader_, row_line_); }

  LineReader& reader_;
  const ExampleFormat& format_;
  const CsvLayout& layout_;
  const ExampleSink& sink_;
  RowCounts& counts_;
  std::vector<uint64_t> keys_;  // of each field's name
  CsvRow row_;
  size_t row_line_ = 0;  // where row_ starts
  Example example_;
  TotalRows totals_{format_.numeric.size()};
  GroupedNumbers grouped_{format_.numeric.size()};
};

}  // namespace

absl::Status ReadCsv(LineReader& reader, const ExampleFormat& format,
                     const ExampleSink& sink, RowCounts& counts) {
  absl::string_view line;
  PARAMO_ASSIGN_OR_RETURN(const auto layout,
                          FindCsvLayout(reader, format, line));
  if (!layout.has_value()) return absl::OkStatus();
  RowParser parser(reader, format, *layout, sink, counts);
  if (parser.IsHeader(line)) {
    counts.Add(Oddity::kTitleLine, reader, 1, layout->title_lines);
    counts.Add(Oddity::kBlankRow, reader, 1, layout->blank_lines);
    if (!format.columns.empty()) {
      counts.Add(Oddity::kRepeatedHeader, reader, reader.line());
    }
  } else {
    if (layout->resembles_header) {
      counts.Add(Oddity::kRowLikeHeader, reader, reader.line());
    }
    for (size_t blank = 1; blank <= layout->blank_lines; ++blank) {
      PARAMO_RETURN_IF_ERROR(parser.Parse("", blank));
    }
    PARAMO_RETURN_IF_ERROR(parser.Parse(line, reader.line()));
  }
  return parser.ParseRest();
}

absl::Status ReadCsvRows(LineReader& reader, const ExampleFormat& format,
                         const CsvLayout& layout, const ExampleSink& sink,
                         RowCounts& counts) {
  return RowParser(reader, format, layout, sink, counts).ParseRest();
}

}  // namespace paramo
