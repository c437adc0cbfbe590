#include "worker/data/formats/text_encoding.h"

#include "absl/strings/str_cat.h"
#include "common/text/unicode.h"

namespace paramo {

std::optional<BadRow> CheckLineEncoding(absl::string_view line) {
  const size_t bad = FindInvalidUtf8(line);
  if (bad == absl::string_view::npos) return std::nullopt;
  return BadRow{
      BadCause::kEncoding,
      absl::StrCat("the text is not UTF-8 at ", Quoted(line.substr(bad), 12),
                   "; convert the file with `iconv -f cp1252 -t utf-8` if it "
                   "is Western European or continues a model that was trained "
                   "on unconverted files, or else name its own code page, such "
                   "as cp1251 for Cyrillic")};
}

}  // namespace paramo
