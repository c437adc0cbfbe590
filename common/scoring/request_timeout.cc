#include "common/scoring/request_timeout.h"

#include <algorithm>
#include <cstddef>

#include "absl/strings/ascii.h"
#include "absl/strings/numbers.h"
#include "absl/strings/strip.h"

namespace paramo::scoring {
namespace {

// Keeps the arithmetic on deadlines far from an overflow.
constexpr double kTimeoutMicrosMax = 3600e6;

// Returns the position of the quote that ends the string at `start`, or one at
// the end of `text` or beyond.
size_t FindStringEnd(absl::string_view text, size_t start) {
  size_t at = start + 1;
  while (at < text.size() && text[at] != '"') at += text[at] == '\\' ? 2 : 1;
  return at;
}

// Returns the text from the value of the member `name` on, or an empty text.
// Considers only the members of the object with which `text` starts.
absl::string_view FindMemberValue(absl::string_view text,
                                  absl::string_view name) {
  text = absl::StripLeadingAsciiWhitespace(text);
  if (!absl::ConsumePrefix(&text, "{")) return {};
  size_t depth = 0;
  for (size_t at = 0; at < text.size(); ++at) {
    const char c = text[at];
    if (c == '[' || c == '{') {
      ++depth;
    } else if (c == ']' || c == '}') {
      if (depth-- == 0) break;
    } else if (c == '"') {
      const size_t start = at + 1;
      at = FindStringEnd(text, at);
      if (depth > 0 || at >= text.size()) continue;
      if (text.substr(start, at - start) != name) continue;
      auto rest = absl::StripLeadingAsciiWhitespace(text.substr(at + 1));
      if (absl::ConsumePrefix(&rest, ":")) return rest;
    }
  }
  return {};
}

}  // namespace

std::optional<absl::Duration> FindRequestTimeout(absl::string_view body) {
  const absl::string_view value =
      FindMemberValue(FindMemberValue(body, "parameters"), "timeout");
  double micros = 0;
  const bool is_number =
      absl::SimpleAtod(value.substr(0, value.find_first_of(",}")), &micros);
  if (!is_number || !(micros >= 1)) return std::nullopt;
  return absl::Microseconds(std::min(micros, kTimeoutMicrosMax));
}

}  // namespace paramo::scoring
