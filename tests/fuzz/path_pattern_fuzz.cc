// A glob, a line break and a path. Oracle: a selected path starts with the
// prefix that S3 lists, and a file below it is selected too.
#include "worker/data/files/path_pattern.h"

#include <algorithm>

#include "absl/strings/str_split.h"
#include "tests/fuzz/fuzz_input.h"

PARAMO_FUZZ_TARGET(path_pattern, const uint8_t* data, size_t size) {
  using namespace paramo;
  std::string text(data, data + std::min<size_t>(size, 256));
  std::erase(text, '\0');
  const auto [glob, path] =
      std::pair<std::string, std::string>(absl::StrSplit(text, '\n'));
  const auto choices = ExpandBraces(glob);
  if (!choices.ok()) return 0;
  for (const std::string& choice : *choices) {
    const PathPattern pattern = PathPattern::Parse(choice);
    if (!pattern.Selects(path)) continue;
    PARAMO_CHECK(path.starts_with(pattern.Prefix()) ||
                 path[pattern.root().size()] == '/');
    PARAMO_CHECK(pattern.Selects(path + "/part"));
    PARAMO_CHECK(!pattern.Selects(path + "/part._COPYING_"));
  }
  return 0;
}
