// Splits delimited text into cells, with the quoting of RFC 4180.
#pragma once

#include <string>
#include <vector>

#include "absl/strings/string_view.h"

namespace paramo {

// White space around a cell is dropped. A quote is special only at the start
// of a cell. Threads: one.
class CsvRow {
 public:
  enum class State { kComplete, kOpenQuote, kTextAfterQuote };

  // Starts a row. The cells may point into `line`.
  State Split(absl::string_view line, char delimiter);
  // Adds the next line to a row in state kOpenQuote.
  State Continue(absl::string_view line);

  // Valid in state kComplete.
  const std::vector<absl::string_view>& cells() const { return cells_; }
  size_t buffered_bytes() const { return text_.size() + ends_.size(); }

 private:
  State Unquote(absl::string_view line, bool in_quotes);
  bool AppendQuoted(absl::string_view& line);

  char delimiter_ = ',';
  std::vector<absl::string_view> cells_;
  std::string text_;          // the cells of a row with quotes, concatenated
  std::vector<size_t> ends_;  // of the cells in text_
};

}  // namespace paramo
