#include "common/config/yaml_text.h"

#include "absl/strings/match.h"
#include "absl/strings/str_replace.h"
#include "absl/strings/str_split.h"
#include "absl/strings/strip.h"

namespace paramo {
namespace {

// Removes the blanks that `line` starts with, and returns them as ASCII.
std::string ConsumeBlanks(absl::string_view& line) {
  constexpr absl::string_view kSpaces[] = {" ",      "\u00a0", "\u2002",
                                           "\u2003", "\u2007", "\u2009",
                                           "\u202f", "\u3000"};
  std::string blanks;
  for (size_t before = 0; before != line.size();) {
    before = line.size();
    if (absl::ConsumePrefix(&line, "\t")) blanks += '\t';
    for (const absl::string_view space : kSpaces) {
      if (absl::ConsumePrefix(&line, space)) blanks += ' ';
    }
  }
  return blanks;
}

// Returns the size of the quoted value that starts `line`.
size_t QuotedBytes(absl::string_view line) {
  for (size_t i = 1; i < line.size(); ++i) {
    if (line[i] == line[0]) return i + 1;
    if (line[i] == '\\' && line[0] == '"') ++i;
  }
  return line.size();
}

void AppendLine(absl::string_view line, std::string& out) {
  bool between = true;  // a value may start here
  while (!line.empty()) {
    const absl::string_view before = line;
    const std::string blanks = ConsumeBlanks(line);
    if (between || line.empty() || absl::StrContains(",]}#", line[0])) {
      out += blanks;
    } else {
      out.append(before.data(), before.size() - line.size());
    }
    if (line.empty()) return;
    const char c = line[0];
    const size_t bytes =
        between && (c == '"' || c == '\'') ? QuotedBytes(line) : 1;
    out.append(line.data(), bytes);
    line.remove_prefix(bytes);
    // Two single quotes in a row continue the value.
    between =
        absl::StrContains(":,[{", c) || (between && (c == '-' || c == '\''));
  }
}

}  // namespace

bool LooksLikeUtf16(absl::string_view text) {
  if (absl::StartsWith(text, "\xff\xfe") ||
      absl::StartsWith(text, "\xfe\xff")) {
    return true;
  }
  return text.size() >= 4 &&
         ((text[0] == 0 && text[2] == 0) != (text[1] == 0 && text[3] == 0));
}

std::string WithPlainSpacing(absl::string_view text) {
  const std::string lines =
      absl::StrReplaceAll(text, {{"\r\n", "\n"}, {"\r", "\n"}});
  std::string plain;
  for (const absl::string_view line : absl::StrSplit(lines, '\n')) {
    AppendLine(line, plain);
    plain += '\n';
  }
  plain.pop_back();
  return plain;
}

bool HasTabIndent(absl::string_view text) {
  for (absl::string_view line : absl::StrSplit(text, '\n')) {
    if (absl::StrContains(ConsumeBlanks(line), '\t') && !line.empty()) {
      return true;
    }
  }
  return false;
}

}  // namespace paramo
