#include "worker/data/csv_row.h"

#include <algorithm>

#include "absl/strings/ascii.h"
#include "absl/strings/strip.h"

namespace paramo {
namespace {

// Spreadsheets and web pages also pad with no-break spaces (U+00A0).
absl::string_view StripPadding(absl::string_view cell) {
  do {
    cell = absl::StripAsciiWhitespace(cell);
  } while (absl::ConsumePrefix(&cell, "\xc2\xa0") ||
           absl::ConsumeSuffix(&cell, "\xc2\xa0"));
  return cell;
}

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
  if (line.find('"') != absl::string_view::npos) {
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
    absl::string_view rest = UpTo(line, delimiter_);
    if (!in_quotes && absl::StartsWith(Trim(rest), "\"")) {
      in_quotes = true;
      line.remove_prefix(line.find('"') + 1);
    }
    if (in_quotes) {
      if (!AppendQuoted(line)) return State::kOpenQuote;
      rest = UpTo(line, delimiter_);
      if (!Trim(rest).empty()) return State::kTextAfterQuote;
    }
    text_.append(rest.data(), rest.size());
    ends_.push_back(text_.size());
    if (rest.size() == line.size()) break;
    line.remove_prefix(rest.size() + 1);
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
    const absl::string_view part = UpTo(line, '"');
    text_.append(part.data(), part.size());
    if (part.size() == line.size()) return false;
    line.remove_prefix(part.size() + 1);
    if (!absl::ConsumePrefix(&line, "\"")) return true;
    text_ += '"';
  }
}

}  // namespace paramo
