#include "common/text/run_label.h"

#include <algorithm>
#include <cstdint>

#include "absl/strings/str_cat.h"
#include "common/hash/hash128.h"
#include "common/text/unicode.h"

namespace paramo {
namespace {

// Programs put a label into file names, which have 255 bytes at most.
constexpr size_t kPlainLabelBytesMax = 200;
constexpr size_t kPathEndBytesMax = 60;

// Returns the longest end of `path` that is short enough and UTF-8.
std::string ShortenPath(absl::string_view path) {
  absl::string_view end =
      path.substr(path.size() - std::min(path.size(), kPathEndBytesMax));
  while (!IsUtf8(end)) end.remove_prefix(1);
  return absl::StrCat(end.size() < path.size() ? "..." : "", end);
}

}  // namespace

std::string MakeRunLabel(absl::string_view paths) {
  const auto others = std::ranges::count(paths, '\n');
  if (others == 0 && paths.size() <= kPlainLabelBytesMax && IsUtf8(paths)) {
    return std::string(paths);
  }
  std::string label = ShortenPath(paths.substr(paths.rfind('\n') + 1));
  if (others > 0) absl::StrAppend(&label, " and ", others, " more");
  const auto hash =
      static_cast<uint32_t>(HashBytes64(paths.data(), paths.size()));
  return absl::StrCat(label, " #", absl::Hex(hash, absl::kZeroPad8));
}

}  // namespace paramo
