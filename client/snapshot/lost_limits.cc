#include "client/snapshot/lost_limits.h"

#include <algorithm>
#include <cstdint>

#include "absl/strings/str_cat.h"

namespace paramo::client {

void WarnOfLostLimits(const TableSpec& live, const TableSpec& restored,
                      std::vector<std::string>& warnings) {
  // `none` is what RestoreOptions::keep_rows puts in place of a limit.
  const auto is_lost = [](uint64_t before, uint64_t after, uint64_t none) {
    return before > 0 && before < none && (after == 0 || after > before);
  };
  std::string flags;
  if (is_lost(live.max_rows, restored.max_rows, INT64_MAX)) {
    absl::StrAppend(&flags, " --max-rows ", live.max_rows);
  }
  if (is_lost(live.memory_budget, restored.memory_budget, UINT64_MAX)) {
    absl::StrAppend(&flags, " --memory-budget ", live.memory_budget);
  }
  if (is_lost(live.expire_after_seconds, restored.expire_after_seconds,
              INT32_MAX)) {
    absl::StrAppend(&flags, " --expire-after ", live.expire_after_seconds, "s");
  }
  if (live.admit_after > std::max(restored.admit_after, 1U)) {
    absl::StrAppend(&flags, " --admit-after ", live.admit_after);
  }
  if (flags.empty()) return;
  warnings.push_back(absl::StrCat(
      "table ", live.name,
      " loses limits that it had; to set them again, run `paramo table alter ",
      live.name, flags, "`"));
}

}  // namespace paramo::client
