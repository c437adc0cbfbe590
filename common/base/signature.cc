#include "common/base/signature.h"

#include <array>
#include <map>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/strings/str_split.h"

namespace paramo {

std::string DescribeDifference(absl::string_view own, absl::string_view group) {
  constexpr size_t kNamed = 3;
  constexpr size_t kQuotedBytes = 200;  // so that the text fits a gRPC status
  std::map<absl::string_view, std::array<absl::string_view, 2>> by_name;
  for (size_t side = 0; const absl::string_view text : {own, group}) {
    for (absl::string_view line :
         absl::StrSplit(text, '\n', absl::SkipEmpty())) {
      const size_t colon = line.rfind(": ");
      const auto at =
          by_name.insert({line.substr(0, colon), {"missing", "missing"}});
      at.first->second[side] =
          colon == line.npos ? "present" : line.substr(colon + 2);
    }
    ++side;
  }
  std::vector<std::string> parts;
  size_t count = 0;
  for (const auto& [name, sides] : by_name) {
    if (sides[0] == sides[1] || ++count > kNamed) continue;
    parts.push_back(absl::StrCat("'", name.substr(0, kQuotedBytes), "' is ",
                                 sides[0].substr(0, kQuotedBytes), " here and ",
                                 sides[1].substr(0, kQuotedBytes),
                                 " in the group"));
  }
  if (count > kNamed) {
    parts.push_back(absl::StrCat(count - kNamed, " more differ"));
  }
  return absl::StrJoin(parts, "; ");
}

}  // namespace paramo
