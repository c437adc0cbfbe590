#include "worker/data/formats/csv_row.h"

#include <algorithm>
#include <bit>
#include <cstdint>

#include "absl/strings/match.h"
#include "common/base/check.h"
#include "common/base/simd.h"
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

using MaskTag = hn::CappedTag<uint8_t, 32>;
constexpr size_t kMaskBytes = hn::MaxLanes(MaskTag());

// Returns a bit for each of the kMaskBytes from `at` on that equals `wanted`.
uint32_t MatchBytes(absl::string_view text, size_t at, char wanted) {
  if (text.size() < kMaskBytes) {
    uint32_t mask = 0;
    for (size_t i = at; i < text.size(); ++i) {
      mask |= uint32_t{text[i] == wanted} << (i - at);
    }
    return mask;
  }
  // The last load overlaps the one before it, to stay within the text.
  const size_t from = std::min(at, text.size() - kMaskBytes);
  const MaskTag d;
  const auto bytes =
      hn::LoadU(d, reinterpret_cast<const uint8_t*>(text.data() + from));
  uint64_t mask = 0;  // Highway may write eight bytes
  hn::StoreMaskBits(d, bytes == hn::Set(d, static_cast<uint8_t>(wanted)),
                    reinterpret_cast<uint8_t*>(&mask));
  return static_cast<uint32_t>(mask) >> (at - from);
}

// Whether a byte other than the delimiter is white space or is not ASCII.
bool MayHavePadding(absl::string_view line, char delimiter) {
  uint8_t found = 0;
  for (const char c : line) {
    found |= (static_cast<signed char>(c) <= ' ') & (c != delimiter);
  }
  return found != 0;
}

}  // namespace

CsvRow::State CsvRow::Split(absl::string_view line, char delimiter) {
  delimiter_ = delimiter;
  ends_.clear();
  dangling_quote_ = false;
  if ((quote_ != 0 && absl::StrContains(line, quote_)) ||
      (escape_ != 0 && absl::StrContains(line, escape_))) {
    text_.clear();
    cells_.clear();
    return Unquote(line, /*in_quotes=*/false);
  }
  SplitPlain(line);
  return State::kComplete;
}

void CsvRow::SplitPlain(absl::string_view line) {
  // Most rows have as many cells as the last one, so cells_ keeps its size.
  size_t count = 0;
  size_t begin = 0;
  for (size_t at = 0; at < line.size(); at += kMaskBytes) {
    uint32_t mask = MatchBytes(line, at, delimiter_);
    const size_t needed = count + std::popcount(mask);
    if (cells_.size() < needed) cells_.resize(needed);
    for (absl::string_view* cells = cells_.data(); mask != 0;
         mask &= mask - 1) {
      const size_t end = at + std::countr_zero(mask);
      cells[count++] = {line.data() + begin, end - begin};
      begin = end + 1;
    }
  }
  cells_.resize(count + 1);
  cells_.back() = line.substr(begin);
  if (!MayHavePadding(line, delimiter_)) return;
  for (absl::string_view& cell : cells_) cell = Trim(cell);
}

void CsvRow::KeepCellsIn(std::string& storage) {
  if (ends_.empty()) return;
  PARAMO_CHECK(storage.size() + text_.size() <= storage.capacity());
  const char* const copy = storage.data() + storage.size();
  storage += text_;
  for (absl::string_view& cell : cells_) {
    cell = {copy + (cell.data() - text_.data()), cell.size()};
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
