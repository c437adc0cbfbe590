// Finds where a row of delimited text ends, which a quoted value may postpone.
#pragma once

#include <cstddef>

#include "absl/status/statusor.h"
#include "common/features/example.h"
#include "worker/data/files/line_reader.h"
#include "worker/data/formats/csv_layout.h"
#include "worker/data/formats/csv_row.h"
#include "worker/data/formats/text_pieces.h"

namespace paramo {

// The outcome depends only on the lines from the row's start on, and not on
// where a piece or the reader's range ends. Borrows its arguments.
// Threads: one.
class CsvSplitter {
 public:
  enum class Outcome {
    kComplete,
    kNeedsLines,  // the row continues in the next piece
    kCut,         // the row ends behind the reader's range
    kTextAfterQuote,
    kUnclosedQuote,
    kSwallowsRows,  // the lines of a quoted value look like rows
  };

  CsvSplitter(const LineReader& reader, const ExampleFormat& format,
              const CsvLayout& layout);

  // Splits the row that starts at `line`, and moves `line` to the last line
  // that was used. Errors: those of LineReader.
  absl::StatusOr<Outcome> Split(const TextLines& lines, size_t& line);

  // The cells are valid after kComplete.
  CsvRow& row() { return row_; }

 private:
  absl::StatusOr<Outcome> LookBehindRange(size_t row_lines);
  bool MayContinue(CsvRow::State state, size_t row_lines) const;
  void CountLine(absl::string_view line);
  bool HasSwallowedRows() const;
  Outcome Judge(CsvRow::State state, size_t row_lines) const;

  const LineReader& reader_;
  const CsvLayout& layout_;
  const bool skips_bad_rows_;
  const bool trusts_quotes_;
  CsvRow row_;

  // Of a row of several lines: those that are not blank, and those of them
  // that have a delimiter for each column.
  size_t filled_lines_ = 0;
  size_t row_like_lines_ = 0;
};

}  // namespace paramo
