#include "common/features/cell_literals.h"

#include <algorithm>
#include <charconv>
#include <cmath>
#include <limits>
#include <optional>
#include <string>
#include <utility>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/status.h"
#include "common/text/unicode.h"

namespace paramo {
namespace {

void AppendUtf8(uint32_t code, std::string& out) {
  constexpr uint32_t kLeads[] = {0, 0xc0, 0xe0, 0xf0};
  int more = (code >= 0x80) + (code >= 0x800) + (code >= 0x10000);
  out += static_cast<char>(kLeads[more] | code >> (6 * more));
  while (more-- > 0) out += static_cast<char>(0x80 | (code >> (6 * more) & 63));
}

bool IsInteger(absl::string_view word) {
  absl::ConsumePrefix(&word, "-");
  return !word.empty() && std::ranges::all_of(word, absl::ascii_isdigit);
}

// NumPy prints at most eight decimals, and always a point before an exponent.
bool MayBeRounded(absl::string_view number) {
  const size_t point = number.find('.');
  return point != absl::string_view::npos &&
         (number.size() - point - 1 == 8 || absl::StrContains(number, 'e'));
}

class LiteralParser {
 public:
  explicit LiteralParser(absl::string_view text) : rest_(text) {}

  absl::StatusOr<std::vector<Literal>> ParseList(ListSource source,
                                                 size_t items_max) {
    if (!Consume("[")) return Unexpected();
    std::vector<Literal> items;
    bool has_commas = false;
    while (!Consume("]")) {
      if (items.size() > items_max) return items;
      if (!items.empty()) has_commas |= Consume(",");
      PARAMO_ASSIGN_OR_RETURN(items.emplace_back(), ParseItem());
    }
    if (!rest_.empty()) return Unexpected();
    if (source == ListSource::kExact || has_commas || rounded_.empty()) {
      return items;
    }
    return absl::InvalidArgumentError(
        absl::StrCat("NumPy may have rounded ", Quoted(rounded_)));
  }

  absl::StatusOr<Literal> ParseScalar() {
    absl::StatusOr<Literal> item = ParseItem();
    if (item.ok() && !rest_.empty()) return Unexpected();
    return item;
  }

 private:
  // An item may be wrapped, as in np.int64(3) or Decimal('1.5').
  absl::StatusOr<Literal> ParseItem() {
    rest_ = absl::StripLeadingAsciiWhitespace(rest_);
    const absl::string_view type = PeekWord();
    const bool is_wrapped =
        (absl::StartsWith(type, "np.") || type == "Decimal") &&
        absl::StartsWith(rest_.substr(type.size()), "(");
    if (!is_wrapped) return ParseBareItem();
    rest_.remove_prefix(type.size() + 1);
    const absl::string_view rounded = rounded_;
    PARAMO_ASSIGN_OR_RETURN(Literal item, ParseBareItem());
    rounded_ = rounded;  // a scalar is printed exactly
    if (!Consume(")")) return Unexpected();
    const double* number = std::get_if<double>(&item);
    if (type == "np.float32" && number != nullptr &&
        std::abs(*number) <= std::numeric_limits<float>::max()) {
      return Literal(static_cast<float>(*number));
    }
    return item;
  }

  absl::StatusOr<Literal> ParseBareItem() {
    const bool is_bytes =
        absl::StartsWith(rest_, "b'") || absl::StartsWith(rest_, "b\"");
    rest_.remove_prefix(is_bytes ? 1 : 0);
    if (absl::StartsWith(rest_, "'") || absl::StartsWith(rest_, "\"")) {
      return ParseString(is_bytes);
    }
    const absl::string_view word = PeekWord();
    std::optional<Literal> item = LiteralOfWord(word);
    if (!item.has_value()) return Unexpected();
    if (std::holds_alternative<double>(*item) && MayBeRounded(word)) {
      rounded_ = word;
    }
    rest_.remove_prefix(word.size());
    return *std::move(item);
  }

  static std::optional<Literal> LiteralOfWord(absl::string_view word) {
    if (word == "None" || word == "null" || word == "<NA>" || word == "NaT") {
      return Literal();
    }
    if (word == "True" || word == "true" || word == "np.True_") return true;
    if (word == "False" || word == "false" || word == "np.False_") return false;
    if (IsInteger(word)) return std::string(word);
    double number = 0;
    const auto [end, error] = std::from_chars(word.begin(), word.end(), number);
    if (error != std::errc() || end != word.end()) return std::nullopt;
    return number;
  }

  absl::StatusOr<Literal> ParseString(bool is_bytes) {
    const char quote = Take();
    std::string text;
    while (!rest_.empty()) {
      const char c = Take();
      if (c == quote) return Literal(std::move(text));
      if (c != '\\') {
        text += c;
      } else if (!ParseEscape(is_bytes, text)) {
        break;
      }
    }
    return Unexpected();
  }

  bool ParseEscape(bool is_bytes, std::string& out) {
    constexpr absl::string_view kEscapes = "\\'\"/bfnrt";
    constexpr absl::string_view kMeanings = "\\'\"/\b\f\n\r\t";
    if (rest_.empty()) return false;
    const char kind = Take();
    if (const size_t at = kEscapes.find(kind); at != absl::string_view::npos) {
      out += kMeanings[at];
      return true;
    }
    const size_t digits = kind == 'x' ? 2 : kind == 'u' ? 4 : 8;
    uint32_t code = 0;
    if (!absl::StrContains("xuU", kind) || !ParseHex(digits, code)) {
      return false;
    }
    if (code >> 10 == 0xd800 >> 10) {  // JSON writes a pair of surrogates
      uint32_t low = 0;
      if (!absl::ConsumePrefix(&rest_, "\\u") || !ParseHex(4, low))
        return false;
      code = 0x10000 + ((code & 1023) << 10 | (low & 1023));
    }
    if (code > 0x10ffff) return false;
    if (is_bytes) {
      out += static_cast<char>(code);
    } else {
      AppendUtf8(code, out);
    }
    return true;
  }

  bool ParseHex(size_t digits, uint32_t& code) {
    if (rest_.size() < digits) return false;
    const char* const end = rest_.data() + digits;
    if (std::from_chars(rest_.data(), end, code, 16).ptr != end) return false;
    rest_.remove_prefix(digits);
    return true;
  }

  absl::string_view PeekWord() const {
    return rest_.substr(0, rest_.find_first_of(" \t\r\n,[]()'\""));
  }

  char Take() {
    const char c = rest_.front();
    rest_.remove_prefix(1);
    return c;
  }

  bool Consume(absl::string_view token) {
    rest_ = absl::StripLeadingAsciiWhitespace(rest_);
    return absl::ConsumePrefix(&rest_, token);
  }

  absl::Status Unexpected() const {
    return absl::InvalidArgumentError(rest_.empty() ? "it ends early"
                                                    : "it is malformed at " +
                                                          Quoted(rest_));
  }

  absl::string_view rest_;
  absl::string_view rounded_;  // a number for which MayBeRounded holds, if any
};

}  // namespace

absl::StatusOr<std::vector<Literal>> ParseListLiteral(absl::string_view text,
                                                      ListSource source,
                                                      size_t items_max) {
  return LiteralParser(text).ParseList(source, items_max);
}

absl::StatusOr<Literal> ParseScalarLiteral(absl::string_view text) {
  return LiteralParser(text).ParseScalar();
}

std::optional<std::string> RewriteTupleOrSet(absl::string_view text) {
  const auto unwrap = [&text](absl::string_view open, absl::string_view close) {
    if (!absl::StartsWith(text, open) || !absl::EndsWith(text, close)) {
      return false;
    }
    text = text.substr(open.size(), text.size() - open.size() - close.size());
    return true;
  };
  if (text == "()" || text == "set()" || text == "frozenset()") return "[]";
  // A tuple of one item has a comma too, unlike text such as "(none)".
  const bool matches = unwrap("{", "}") || unwrap("frozenset({", "})") ||
                       unwrap("(", ",)") ||
                       (absl::StrContains(text, ',') && unwrap("(", ")"));
  if (!matches) return std::nullopt;
  return absl::StrCat("[", text, "]");
}

}  // namespace paramo
