#include "common/text/unicode.h"

#include <utf8proc.h>

#include <cstdint>
#include <cstdlib>

#include "absl/strings/ascii.h"
#include "absl/strings/escaping.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/strings/str_replace.h"
#include "absl/strings/strip.h"
#include "common/base/check.h"

namespace paramo {
namespace {

constexpr size_t kNotFound = absl::string_view::npos;
constexpr char kNoBreakSpace[] = "\xc2\xa0";

// Returns the size of the first character, or 0 if it is not UTF-8.
size_t DecodeCharacter(absl::string_view text, int32_t& code) {
  const auto bytes =
      utf8proc_iterate(reinterpret_cast<const uint8_t*>(text.data()),
                       static_cast<utf8proc_ssize_t>(text.size()), &code);
  return bytes > 0 ? bytes : 0;
}

std::string FromWindows1252(absl::string_view text) {
  // The bytes 0x80 to 0x9f. All others equal their code points.
  constexpr char16_t kHigh[] =
      u"€\x81‚ƒ„…†‡ˆ‰Š‹Œ\x8dŽ\x8f\x90‘’“”•–—˜™š›œ\x9džŸ";
  static_assert(std::size(kHigh) == 33);
  std::string result;
  for (const char c : text) {
    const auto byte = static_cast<uint8_t>(c);
    uint8_t encoded[4];
    const auto bytes = utf8proc_encode_char(
        byte >= 0x80 && byte < 0xa0 ? kHigh[byte - 0x80] : byte, encoded);
    result.append(encoded, encoded + bytes);
  }
  return result;
}

// Normalization cannot change these characters. They are checked first because
// utf8proc_map is slow: Latin, Cyrillic, kana, unified Han and Hangul.
bool IsComposed(int32_t code) {
  return code < 0x300 || (code >= 0x400 && code < 0x483) ||
         (code >= 0x3041 && code < 0x3097) ||
         (code >= 0x30a0 && code < 0x3100) ||
         (code >= 0x4e00 && code < 0xa000) || (code >= 0xac00 && code < 0xd7a4);
}

// Returns the position of the first character that is not UTF-8 or satisfies
// `predicate`, or npos.
template <typename Predicate>
size_t FindCharacter(absl::string_view text, Predicate predicate) {
  for (size_t at = 0; at < text.size();) {
    int32_t code = static_cast<uint8_t>(text[at]);
    const size_t bytes =
        code < 0x80 ? 1 : DecodeCharacter(text.substr(at), code);
    if (bytes == 0 || predicate(code)) return at;
    at += bytes;
  }
  return kNotFound;
}

// The compiler vectorizes this loop, because the loop has no early exit.
bool IsAscii(absl::string_view text) {
  uint8_t bits = 0;
  for (const char c : text) bits |= static_cast<uint8_t>(c);
  return bits < 0x80;
}

bool IsVisible(int32_t code) {
  const utf8proc_category_t category = utf8proc_category(code);
  return code == ' ' ||
         (category != UTF8PROC_CATEGORY_CN && category < UTF8PROC_CATEGORY_ZS);
}

}  // namespace

size_t FindInvalidUtf8(absl::string_view text) {
  if (IsAscii(text)) return kNotFound;
  return FindCharacter(text, [](int32_t) { return false; });
}

bool IsUtf8(absl::string_view text) {
  return FindInvalidUtf8(text) == kNotFound;
}

size_t FindBadText(absl::string_view text, bool lines) {
  return FindCharacter(text, [lines](int32_t code) {
    if (lines && (code == '\t' || code == '\n' || code == '\r')) return false;
    return utf8proc_category(code) == UTF8PROC_CATEGORY_CC;
  });
}

size_t FindNonAsciiSpace(absl::string_view text) {
  return FindCharacter(text, [](int32_t code) {
    return code != ' ' && utf8proc_category(code) == UTF8PROC_CATEGORY_ZS;
  });
}

std::string NormalizeText(absl::string_view text) {
  std::string result(text);
  const auto may_change = [](int32_t code) { return !IsComposed(code); };
  if (FindCharacter(text, may_change) != kNotFound) {
    if (!IsUtf8(text)) result = FromWindows1252(text);
    uint8_t* composed = nullptr;
    const auto bytes = utf8proc_map(
        reinterpret_cast<const uint8_t*>(result.data()),
        static_cast<utf8proc_ssize_t>(result.size()), &composed,
        static_cast<utf8proc_option_t>(UTF8PROC_STABLE | UTF8PROC_COMPOSE));
    PARAMO_CHECK(bytes >= 0);  // the input is valid
    result.assign(composed, composed + bytes);
    std::free(composed);
  }
  absl::StrReplaceAll({{kNoBreakSpace, " "}}, &result);
  return result;
}

absl::string_view StripPadding(absl::string_view text) {
  do {
    text = absl::StripAsciiWhitespace(text);
  } while (absl::ConsumePrefix(&text, kNoBreakSpace) ||
           absl::ConsumeSuffix(&text, kNoBreakSpace));
  return text;
}

std::string Readable(absl::string_view text, size_t bytes_max) {
  std::string result;
  for (size_t at = 0; at < text.size();) {
    if (at >= bytes_max) return result + "...";
    int32_t code = 0;
    const size_t bytes = DecodeCharacter(text.substr(at), code);
    const absl::string_view character = text.substr(at, bytes > 0 ? bytes : 1);
    at += character.size();
    if (bytes > 0 && IsVisible(code)) {
      absl::StrAppend(&result, character);
    } else if (bytes > 1) {
      absl::StrAppendFormat(&result, "<U+%04X>", code);
    } else {
      result += absl::CHexEscape(character);
    }
  }
  return result;
}

std::string Quoted(absl::string_view text, size_t bytes_max) {
  const std::string shown = Readable(text, bytes_max);
  return absl::StrCat("`", absl::StrReplaceAll(shown, {{"`", "\\x60"}}), "`");
}

}  // namespace paramo
