#include "common/scoring/request_timeout.h"

#include <algorithm>
#include <cstddef>
#include <cstdint>

#include "absl/strings/ascii.h"
#include "absl/strings/numbers.h"
#include "absl/strings/strip.h"

namespace paramo::scoring {
namespace {

// Keeps the arithmetic on deadlines far from an overflow.
constexpr double kTimeoutMicrosMax = 3600e6;
constexpr size_t kBlockBytes = 64;

// Returns the position of the quote that ends the string at `start`, or one at
// the end of `text` or beyond.
size_t FindStringEnd(absl::string_view text, size_t start) {
  size_t at = start + 1;
  while (at < text.size() && text[at] != '"') at += text[at] == '\\' ? 2 : 1;
  return at;
}

// Returns the number of quotes in kBlockBytes, or nothing if the block has a
// bracket or a backslash. The compiler vectorizes the loop.
std::optional<int> CountPlainQuotes(const char* block) {
  uint8_t quotes = 0;
  uint8_t others = 0;
  for (size_t i = 0; i < kBlockBytes; ++i) {
    const char c = block[i];
    const char brace = static_cast<char>(c | ('{' - '['));
    quotes += static_cast<uint8_t>(c == '"');
    others += static_cast<uint8_t>(brace == '{');
    others += static_cast<uint8_t>(brace == '}');
    others += static_cast<uint8_t>(c == '\\');
  }
  if (others > 0) return std::nullopt;
  return quotes;
}

// Returns the position of the bracket that closes the one at `at`, or one at
// the end of `text` or beyond. Nearly all of a request is inside its inputs.
size_t FindContainerEnd(absl::string_view text, size_t at) {
  size_t depth = 0;
  bool is_in_string = false;
  while (at < text.size()) {
    const size_t end = std::min(at + kBlockBytes, text.size());
    if (end - at == kBlockBytes) {
      if (const std::optional<int> quotes = CountPlainQuotes(&text[at])) {
        is_in_string ^= *quotes % 2 == 1;
        at = end;
      }
    }
    for (; at < end; ++at) {
      const char c = text[at];
      if (c == '"') {
        is_in_string = !is_in_string;
      } else if (is_in_string) {
        if (c == '\\') ++at;
      } else if (c == '[' || c == '{') {
        ++depth;
      } else if ((c == ']' || c == '}') && --depth == 0) {
        return at;
      }
    }
  }
  return at;
}

// Returns the text from the value of the member `name` on, or an empty text.
// Considers only the members of the object with which `text` starts.
absl::string_view FindMemberValue(absl::string_view text,
                                  absl::string_view name) {
  text = absl::StripLeadingAsciiWhitespace(text);
  if (!absl::ConsumePrefix(&text, "{")) return {};
  for (size_t at = 0; at < text.size(); ++at) {
    const char c = text[at];
    if (c == '[' || c == '{') {
      at = FindContainerEnd(text, at);
    } else if (c == ']' || c == '}') {
      break;
    } else if (c == '"') {
      const size_t start = at + 1;
      at = FindStringEnd(text, at);
      if (at >= text.size()) break;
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
