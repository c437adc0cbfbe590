// The input is /proc/self/cgroup, '|', and the content of every other file.
// Oracle: no limit is zero.
#include <string>
#include <utility>

#include "absl/strings/str_split.h"
#include "common/base/check.h"
#include "common/base/resources.h"
#include "tests/fuzz/fuzz_target.h"

PARAMO_FUZZ_TARGET(cgroup, const uint8_t* data, size_t size) {
  const std::pair<std::string, std::string> files = absl::StrSplit(
      absl::string_view(reinterpret_cast<const char*>(data), size), '|');
  const paramo::CgroupLimits limits =
      paramo::ReadCgroupLimits([&](const std::string& path) {
        return path == "/proc/self/cgroup" ? files.first : files.second;
      });
  PARAMO_CHECK(limits.memory_bytes > 0 && limits.cpus > 0);
  return 0;
}
