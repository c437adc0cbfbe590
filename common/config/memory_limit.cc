#include "common/config/memory_limit.h"

#include "absl/strings/str_cat.h"
#include "common/config/value.h"

namespace paramo {

absl::Status CheckMemoryLimit(uint64_t limit, uint64_t container) {
  // The kernel rounds a container's limit down to whole pages.
  constexpr uint64_t kPageBytesMax = uint64_t{64} << 10;
  if (limit <= container || limit - container < kPageBytesMax) {
    return absl::OkStatus();
  }
  return absl::InvalidArgumentError(absl::StrCat(
      "--memory-limit ", FormatSize(static_cast<int64_t>(limit)),
      " is above the container's memory limit of ",
      FormatSize(static_cast<int64_t>(container)),
      "; raise the container's limit, or omit the flag to use that limit"));
}

}  // namespace paramo
