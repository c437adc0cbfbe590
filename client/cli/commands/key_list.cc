#include "client/cli/commands/key_list.h"

#include "absl/strings/match.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "absl/strings/strip.h"
#include "common/base/status.h"
#include "common/text/unicode.h"

namespace paramo::cli {
namespace {

constexpr absl::string_view kKeyFileByteOrderMark = "\xEF\xBB\xBF";

absl::Status CheckIsLoneValue(absl::string_view value, absl::string_view column,
                              bool is_first) {
  if (is_first && absl::EqualsIgnoreCase(value, column)) {
    return absl::InvalidArgumentError(absl::StrCat(
        Quoted(value), " is the name of the column; remove the header"));
  }
  if (value.find_first_of(",;\t\"") == absl::string_view::npos) {
    return absl::OkStatus();
  }
  return absl::InvalidArgumentError(absl::StrCat(
      Quoted(value),
      " has a separator or a quote; write one plain value on each line, or "
      "erase this one with Cluster.erase in Python"));
}

}  // namespace

absl::Status KeyList::Add(absl::string_view text) {
  uint64_t key = 0;
  if (!column.empty()) {
    values.emplace_back(text);
  } else if (int64_t negative = 0; absl::SimpleAtoi(text, &negative)) {
    keys.push_back(static_cast<uint64_t>(negative));
  } else if (absl::SimpleAtoi(text, &key)) {
    keys.push_back(key);
  } else {
    return absl::InvalidArgumentError(
        absl::StrCat("expected a 64-bit integer, not ", Quoted(text)));
  }
  return absl::OkStatus();
}

absl::Status KeyList::AddLines(absl::string_view text) {
  const char line_end = absl::StrContains(text, '\n') ? '\n' : '\r';
  size_t number = 0;
  bool is_first = true;
  for (absl::string_view line : absl::StrSplit(text, line_end)) {
    ++number;
    // Files that were joined have a mark each.
    line = StripPadding(absl::StripPrefix(line, kKeyFileByteOrderMark));
    if (line.empty()) continue;
    absl::Status status;
    if (FindBadText(line, /*lines=*/true) != absl::string_view::npos ||
        absl::StrContains(line, '\r')) {
      status = absl::InvalidArgumentError(
          "not a line of UTF-8 text; save the file as UTF-8, uncompressed");
    } else if (!column.empty()) {
      status = CheckIsLoneValue(line, column, is_first);
    }
    if (status.ok() && !(status = Add(line)).ok()) {
      status = absl::InvalidArgumentError(absl::StrCat(
          status.message(),
          "; remove any header, quotes, commas and decimals, unless these are "
          "values of a built-in model, which need --column NAME"));
    }
    if (!status.ok()) return Annotate(status, absl::StrCat("line ", number));
    is_first = false;
  }
  return is_first ? absl::InvalidArgumentError("there is no key in it")
                  : absl::OkStatus();
}

}  // namespace paramo::cli
