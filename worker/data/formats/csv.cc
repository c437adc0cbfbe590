#include "worker/data/formats/csv.h"

#include <algorithm>
#include <memory>
#include <optional>
#include <span>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/status.h"
#include "common/features/cell_values.h"
#include "common/features/column_profile.h"
#include "common/features/date_cells.h"
#include "common/features/list_cells.h"
#include "common/text/feature_key.h"
#include "common/text/unicode.h"
#include "worker/data/formats/csv_row.h"
#include "worker/data/formats/csv_splitter.h"
#include "worker/data/formats/group_key.h"
#include "worker/data/formats/grouped_numbers.h"
#include "worker/data/formats/label_check.h"
#include "worker/data/formats/text_encoding.h"
#include "worker/data/formats/text_pieces.h"

namespace paramo {
namespace {

constexpr char kSwallowedRows[] =
    "a quote joins this line with later lines that look like rows; set "
    "`data.quote: none` if quotes are ordinary text, or `data.quote: '\"'` if "
    "these lines are one value";

bool IsEmpty(absl::string_view cell) { return cell.empty(); }

// Such a word may also be a category, so the row is only reported.
bool StartsWithTotal(std::span<const absl::string_view> cells) {
  static constexpr absl::string_view kWords[] = {
      "total", "totals", "subtotal", "grand total",   "totale",
      "sum",   "summe",  "gesamt",   "gesamtergebnis"};
  const auto first = std::ranges::find_if_not(cells, IsEmpty);
  if (first == cells.end()) return false;
  const absl::string_view cell = absl::StripSuffix(*first, ":");
  return std::ranges::any_of(kWords, [&](absl::string_view word) {
    return cell.size() == word.size() && absl::EqualsIgnoreCase(cell, word);
  });
}

bool EqualsHeader(const CsvRow& row, const CsvLayout& layout) {
  return std::equal(row.cells().begin(), row.cells().end(),
                    layout.names.begin(), layout.names.end(),
                    absl::EqualsIgnoreCase);
}

// Converts the rows of one file to examples. Borrows its arguments.
class RowParser final : public LinesParser {
 public:
  RowParser(const LineReader& reader, const ExampleFormat& format,
            const CsvLayout& layout, std::span<const uint64_t> keys,
            GroupedNumbers& all_grouped)
      : reader_(reader),
        format_(format),
        layout_(layout),
        keys_(keys),
        all_grouped_(all_grouped),
        labels_(format),
        date_orders_(ListDateOrders(format)),
        splitter_(reader, format, layout) {
    example_.cells.resize(keys_.size());
  }

  absl::Status Parse(const TextLines& lines, ExamplePiece& examples,
                     ParsedLines& parsed) override {
    parsed_ = &parsed;
    unquoted_.clear();
    unquoted_.reserve(lines.text.size() + lines.offsets.size());
    grouped_ = GroupedNumbers(format_.numeric.size());
    parsed.counts.separators.resize(format_.multi_valued.size());
    for (line_ = lines.first; line_ < lines.end(); ++line_) {
      row_line_ = line_;
      PARAMO_ASSIGN_OR_RETURN(const Outcome outcome,
                              splitter_.Split(lines, line_));
      if (outcome == Outcome::kNeedsLines) {
        parsed.open_row = row_line_;
        break;
      }
      PARAMO_RETURN_IF_ERROR(outcome == Outcome::kComplete
                                 ? AddRow(lines, examples)
                                 : RejectQuotes(outcome));
    }
    return absl::OkStatus();
  }

  void Review() override { all_grouped_.Append(grouped_); }

 private:
  using Outcome = CsvSplitter::Outcome;
  using Problem = std::optional<BadRow>;

  absl::Status AddRow(const TextLines& lines, ExamplePiece& examples) {
    parsed_->counts.Add(Oddity::kMultiLineValue, reader_, row_line_ + 1,
                        line_ - row_line_);
    row_.KeepCellsIn(unquoted_);
    if (ShouldSkip()) return absl::OkStatus();
    if (Problem bad = ParseRow(lines)) {
      if (layout_.id && row_.cells().size() == layout_.names.size()) {
        bad->id = std::string(Cell(*layout_.id));
      }
      return parsed_->Reject(row_line_, *std::move(bad), format_);
    }
    if (StartsWithTotal(row_.cells())) Count(Oddity::kTotalRow);
    // Spreadsheets write semicolons where the decimal mark is a comma.
    if (layout_.delimiter == ';') grouped_.Observe(example_.cells, row_line_);
    examples.Add(example_);
    parsed_->example_lines.push_back(line_);
    return absl::OkStatus();
  }

  // Only the first line is bad. The lines that its quote took in are rows.
  absl::Status RejectQuotes(Outcome outcome) {
    line_ = row_line_;
    if (outcome == Outcome::kSwallowsRows) {
      return parsed_->Reject(row_line_, {BadCause::kQuotes, kSwallowedRows},
                             format_);
    }
    std::string problem =
        absl::StrCat(outcome == Outcome::kTextAfterQuote
                         ? "text follows a closing quote"
                         : "a quoted value has no closing quote",
                     kQuotingAdvice);
    if (outcome != Outcome::kCut) {
      return parsed_->Reject(row_line_, {BadCause::kQuotes, std::move(problem)},
                             format_);
    }
    parsed_->error_line = row_line_;
    return absl::InvalidArgumentError(problem + kCutValueAdvice);
  }

  Problem ParseRow(const TextLines& lines) {
    if (Problem bad = CheckRowEncoding(lines)) return bad;
    const size_t cells = row_.cells().size();
    if (cells != layout_.names.size()) {
      return BadRow{
          BadCause::kColumns,
          absl::StrCat("expected ", layout_.names.size(), " columns, found ",
                       cells,
                       cells == 1 ? " in " + Quoted(row_.cells()[0]) : "",
                       line_ > row_line_ ? kQuotingAdvice
                       : cells > layout_.names.size()
                           ? "; quote values that contain the delimiter"
                           : "; if this is the last line, the file may be "
                             "incomplete")};
    }
    if (Problem bad = ParseOtherColumns()) return bad;
    return ParseFeatures();
  }

  // Version 1 of the key function hashes bytes as they are written, so a
  // converted file would lose the keys of its stored model.
  Problem CheckRowEncoding(const TextLines& lines) const {
    if (format_.key_version == 1) return std::nullopt;
    for (size_t line = row_line_; line <= line_; ++line) {
      if (Problem bad = CheckLineEncoding(lines.line(line))) return bad;
    }
    return std::nullopt;
  }

  absl::string_view Cell(size_t column) const {
    const std::vector<absl::string_view>& cells = row_.cells();
    if (column < cells.size()) return cells[column];
    return StripPadding(layout_.folder_values[column - cells.size()]);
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
    if (!EqualsHeader(row_, layout_)) return false;
    Count(any_line ? Oddity::kValueLikeHeader : Oddity::kRepeatedHeader);
    return !any_line;
  }

  Problem ParseOtherColumns() {
    if (layout_.id) example_.id = Cell(*layout_.id);
    if (layout_.group) {
      example_.group = GroupKey(Cell(*layout_.group), /*literal=*/false);
    }
    if (layout_.label) {
      example_.label = Cell(*layout_.label);
      if (IsMissingValue(example_.label)) {
        return BadRow{BadCause::kLabel, "the label is missing in column " +
                                            Quoted(format_.label)};
      }
      if (!labels_.Accepts(example_.label)) {
        return BadRow{BadCause::kLabel, labels_.Explain(example_.label)};
      }
    }
    if (!layout_.weight) return std::nullopt;
    const absl::string_view cell = Cell(*layout_.weight);
    if (!ParseNumber(cell, DateOrder::kUnknown, example_.weight) ||
        example_.weight < 0) {
      return BadRow{
          BadCause::kWeight,
          absl::StrCat("the weight in column ", Quoted(format_.weight), " is ",
                       cell.empty() ? "missing" : Quoted(cell),
                       "; expected a finite number of at least 0")};
    }
    return std::nullopt;
  }

  // The loops use local copies of members, which then stay in registers.
  Problem ParseFeatures() {
    const std::span<const uint64_t> keys = keys_;
    const size_t numeric = format_.numeric.size();
    const size_t singles = numeric + format_.categorical.size();
    const int version = format_.key_version;
    const absl::string_view* const cells = SelectCells();
    example_.features.resize(singles);
    Feature* out = example_.features.data();
    uint32_t field = 0;
    for (; field < numeric; ++field) {
      float number = 0;
      if (ParseNumber(cells[field], date_orders_[field], number)) {
        *out++ = {keys[field], number, field};
      } else if (!IsMissingNumber(cells[field])) {
        return BadRow{BadCause::kNumber, ExplainNumber(field, cells[field])};
      }
    }
    for (; field < singles; ++field) {
      *out++ = {CategoryKey(keys[field], cells[field], version), 1, field};
    }
    example_.features.resize(out - example_.features.data());
    for (; field < keys.size(); ++field) {
      if (Problem bad = AddItems(field, cells[field])) return bad;
    }
    return std::nullopt;
  }

  // Sets example_.cells, and returns them.
  const absl::string_view* SelectCells() {
    const std::span<const absl::string_view> row = row_.cells();
    std::ranges::transform(
        layout_.fields, example_.cells.begin(),
        [&](size_t c) { return c < row.size() ? row[c] : Cell(c); });
    return example_.cells.data();
  }

  Problem AddItems(uint32_t field, absl::string_view cell) {
    if (!format_.reads_lists() && IsBracketed(cell)) Count(Oddity::kListSyntax);
    const size_t column =
        field - format_.numeric.size() - format_.categorical.size();
    parsed_->counts.separators[column].Observe(cell, format_);
    if (AppendItems(cell, keys_[field], field, format_, example_.features)) {
      return std::nullopt;
    }
    return BadRow{
        BadCause::kFeature,
        absl::StrCat(Quoted(cell), " in column ",
                     Quoted(format_.multi_valued[column]), kMalformedList)};
  }

  bool ParseNumber(absl::string_view cell, DateOrder order,
                   float& value) const {
    return (order == DateOrder::kUnknown && ParseCount(cell, value)) ||
           ParseNumberCell(cell, format_.decimal_comma, value, order);
  }

  std::string ExplainNumber(size_t field, absl::string_view cell) const {
    const std::string subject = absl::StrCat(Quoted(cell), " in column ",
                                             Quoted(format_.numeric[field]));
    if (IsMeantAsDate(cell, date_orders_[field])) {
      return subject + ExplainUnreadableDate(date_orders_[field]);
    }
    return absl::StrCat(
        subject, " is not a finite number; ",
        absl::StrContains(cell, format_.decimal_comma ? '.' : ',')
            ? "remove thousands separators, and set data.decimal to the "
              "file's decimal mark (point or comma)"
            : "write a plain number, or list the column in data.categorical");
  }

  void Count(Oddity oddity) { parsed_->counts.Add(oddity, reader_, row_line_); }

  const LineReader& reader_;
  const ExampleFormat& format_;
  const CsvLayout& layout_;
  const std::span<const uint64_t> keys_;  // of each field's name
  GroupedNumbers& all_grouped_;           // used by Review only
  const LabelCheck labels_;
  const std::vector<DateOrder> date_orders_;  // by numeric field

  // The current row.
  CsvSplitter splitter_;
  CsvRow& row_ = splitter_.row();
  size_t row_line_ = 0;  // where the row starts
  size_t line_ = 0;      // where the row ends
  Example example_;

  // The current piece.
  ParsedLines* parsed_ = nullptr;
  std::string unquoted_;  // the cells of the rows that have quotes
  GroupedNumbers grouped_{0};
};

absl::Status ParseCsvRows(LineReader& reader, TextLines head,
                          const ExampleFormat& format, const CsvLayout& layout,
                          const PieceSink& sink, RowCounts& counts) {
  const std::vector<uint64_t> keys = ComputeColumnKeys(format);
  GroupedNumbers grouped(format.numeric.size());
  const auto make_parser = [&] {
    return std::make_unique<RowParser>(reader, format, layout, keys, grouped);
  };
  PARAMO_RETURN_IF_ERROR(ReadTextPieces(
      reader, std::move(head), {make_parser, format.quote}, sink, counts));
  if (format.stated.decimal) return absl::OkStatus();
  const auto [cells, first_line] = grouped.Count();
  if (cells > 0) {
    counts.misread.Update(reader.ErrorAt(
        first_line,
        "all points of a numeric column may separate thousands, as in 1.400; "
        "save the file without thousands separators, or set `data.decimal: "
        "point` in the job file if they are decimal marks"));
  }
  return absl::OkStatus();
}

// Returns the lines that FindCsvLayout has read and that are rows. `line` is
// the last one that it read.
TextLines ListFirstRows(const LineReader& reader, const ExampleFormat& format,
                        const CsvLayout& layout, absl::string_view line,
                        RowCounts& counts) {
  TextLines head;
  for (const std::string& text : layout.first_lines) head.Append(text);
  if (!layout.first_lines.empty()) return head;
  CsvRow row(format.quote, format.escape);
  row.Split(line, layout.delimiter);
  if (EqualsHeader(row, layout)) {
    counts.Add(Oddity::kTitleLine, reader, 1, layout.title_lines);
    counts.Add(Oddity::kBlankRow, reader, 1, layout.blank_lines);
    if (!format.columns.empty()) {
      counts.Add(Oddity::kRepeatedHeader, reader, reader.line());
    }
    return head;
  }
  if (layout.resembles_header) {
    counts.Add(Oddity::kRowLikeHeader, reader, reader.line());
  }
  for (size_t i = 0; i < layout.blank_lines; ++i) head.Append("");
  head.Append(line);
  return head;
}

}  // namespace

absl::Status ReadCsv(LineReader& reader, const ExampleFormat& format,
                     const PieceSink& sink, RowCounts& counts) {
  absl::string_view line;
  PARAMO_ASSIGN_OR_RETURN(const auto layout,
                          FindCsvLayout(reader, format, line));
  if (!layout.has_value()) return absl::OkStatus();
  TextLines head = ListFirstRows(reader, format, *layout, line, counts);
  return ParseCsvRows(reader, std::move(head), format, *layout, sink, counts);
}

absl::Status ReadCsvRows(LineReader& reader, const ExampleFormat& format,
                         const CsvLayout& layout, const PieceSink& sink,
                         RowCounts& counts) {
  return ParseCsvRows(reader, /*head=*/{}, format, layout, sink, counts);
}

}  // namespace paramo
