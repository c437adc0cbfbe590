#include "worker/data/formats/csv_row.h"

#include <algorithm>

#include "absl/strings/match.h"
#include "common/text/unicode.h"

namespace paramo {
namespace {

inline absl::string_view Trim(absl::string_view cell) {
  const auto visible = [](char c) { return static_cast<signed char>(c) > ' '; };
  return cell.empty() || (visible(cell.front()) && visible(cell.back()))
             ? cell
             : StripPadding(cell);
}

absl::string_view UpTo(absl::string_view text, char end) {
  const auto* found =
      std::char_traits<char>::find(text.data(), text.size(), end);
  return found == nullptr ? text : text.substr(0, found - text.data());
}

}  // namespace

CsvRow::State CsvRow::Split(absl::string_view line, char delimiter) {
  delimiter_ = delimiter;
  cells_.clear();
  dangling_quote_ = false;
  if ((quote_ != 0 && absl::StrContains(line, quote_)) ||
      (escape_ != 0 && absl::StrContains(line, escape_))) {
    text_.clear();
    ends_.clear();
    return Unquote(line, /*in_quotes=*/false);
  }
  for (;;) {
    const absl::string_view cell = UpTo(line, delimiter);
    const absl::string_view trimmed = Trim(cell);
    cells_.emplace_back(trimmed.data(), trimmed.size());
    if (cell.size() == line.size()) return State::kComplete;
    line.remove_prefix(cell.size() + 1);
  }
}

CsvRow::State CsvRow::Continue(absl::string_view line) {
  text_ += '\n';
  return Unquote(line, /*in_quotes=*/true);
}

CsvRow::State CsvRow::Unquote(absl::string_view line, bool in_quotes) {
  for (;; in_quotes = false) {
    const absl::string_view cell = Trim(UpTo(line, delimiter_));
    if (!in_quotes && quote_ != 0 && !cell.empty()) {
      in_quotes = cell.front() == quote_;
      if (in_quotes) {
        line.remove_prefix(line.find(quote_) + 1);
      } else if (cell.back() == quote_) {
        dangling_quote_ |= std::ranges::count(cell, quote_) % 2 == 1;
      }
    }
    if (in_quotes) {
      if (!AppendQuoted(line)) return State::kOpenQuote;
      if (!Trim(UpTo(line, delimiter_)).empty()) return State::kTextAfterQuote;
    }
    AppendUpTo(delimiter_, line);
    ends_.push_back(text_.size());
    if (line.empty()) break;
    line.remove_prefix(1);
  }
  size_t begin = 0;
  for (const size_t end : ends_) {
    cells_.push_back(Trim({text_.data() + begin, end - begin}));
    begin = end;
  }
  return State::kComplete;
}

// Consumes `line` through the closing quote. Returns false if there is none.
bool CsvRow::AppendQuoted(absl::string_view& line) {
  for (;;) {
    AppendUpTo(quote_, line);
    if (line.empty()) return false;
    line.remove_prefix(1);
    if (line.empty() || line[0] != quote_) return true;
    text_ += quote_;
    line.remove_prefix(1);
  }
}

// Consumes `line` up to the first `end` that is not escaped.
void CsvRow::AppendUpTo(char end, absl::string_view& line) {
  if (escape_ == 0) {
    const absl::string_view part = UpTo(line, end);
    text_.append(part.data(), part.size());
    line.remove_prefix(part.size());
    return;
  }
  const char protectable = quote_ != 0 ? quote_ : delimiter_;
  for (; !line.empty() && line[0] != end; line.remove_prefix(1)) {
    if (line[0] == escape_ && line.size() > 1 &&
        (line[1] == escape_ || line[1] == protectable)) {
      line.remove_prefix(1);
    }
    text_ += line[0];
  }
}

}  // namespace paramo
