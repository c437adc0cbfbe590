#include "common/base/resources.h"

#include <sched.h>
#include <sys/resource.h>
#include <unistd.h>

#include <algorithm>
#include <fstream>
#include <sstream>
#include <thread>
#include <utility>
#include <vector>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"

namespace paramo {
namespace {

std::string ReadFile(const std::string& path) {
  std::ostringstream text;
  text << std::ifstream(path).rdbuf();
  return text.str();
}

uint64_t ParseLimit(absl::string_view text) {
  uint64_t value = 0;
  return absl::SimpleAtoi(text, &value) && value > 0 ? value : kUnlimited;
}

// `text` is "QUOTA PERIOD".
uint64_t ParseCpus(absl::string_view text) {
  const std::pair<absl::string_view, absl::string_view> fields =
      absl::StrSplit(text, ' ');
  const uint64_t quota = ParseLimit(fields.first);
  const uint64_t period = ParseLimit(fields.second);
  if (quota == kUnlimited || period == kUnlimited) return kUnlimited;
  return (quota - 1) / period + 1;
}

}  // namespace

uint64_t AvailableMemory() {
  return std::min(
      {MachineMemory(), ContainerMemory(), AddressSpaceLimit() / 2});
}

uint64_t MachineMemory() {
  return static_cast<uint64_t>(sysconf(_SC_PHYS_PAGES) * sysconf(_SC_PAGESIZE));
}

uint64_t ContainerMemory() { return ReadCgroupLimits(ReadFile).memory_bytes; }

uint64_t AddressSpaceLimit() {
  static_assert(RLIM_INFINITY == kUnlimited);
  uint64_t bytes = kUnlimited;
  for (const auto resource : {RLIMIT_AS, RLIMIT_DATA}) {
    rlimit limit = {};
    if (getrlimit(resource, &limit) != 0) continue;
    bytes = std::min<uint64_t>(bytes, limit.rlim_cur);
  }
  return bytes;
}

int AvailableCpus() {
  uint64_t cpus = std::max(1u, std::thread::hardware_concurrency());
  cpu_set_t mask;
  if (sched_getaffinity(0, sizeof(mask), &mask) == 0) cpus = CPU_COUNT(&mask);
  return static_cast<int>(std::min(cpus, ReadCgroupLimits(ReadFile).cpus));
}

CgroupLimits ReadCgroupLimits(
    absl::FunctionRef<std::string(const std::string& path)> read) {
  CgroupLimits limits;
  const std::string groups = read("/proc/self/cgroup");
  for (const absl::string_view line : absl::StrSplit(groups, '\n')) {
    // ID:CONTROLLERS:PATH, where v2 has no controllers.
    const std::vector<absl::string_view> fields =
        absl::StrSplit(line, absl::MaxSplits(':', 2));
    if (fields.size() != 3) continue;
    // Starts at the mount point, where a container sees its own group.
    std::string dir = "/sys/fs/cgroup";
    if (!fields[1].empty()) absl::StrAppend(&dir, "/", fields[1]);
    for (const absl::string_view name : absl::StrSplit(fields[2], '/')) {
      absl::StrAppend(&dir, name, "/");
      limits.memory_bytes =
          std::min({limits.memory_bytes, ParseLimit(read(dir + "memory.max")),
                    ParseLimit(read(dir + "memory.high")),
                    ParseLimit(read(dir + "memory.limit_in_bytes"))});
      limits.cpus = std::min({limits.cpus, ParseCpus(read(dir + "cpu.max")),
                              ParseCpus(read(dir + "cpu.cfs_quota_us") + " " +
                                        read(dir + "cpu.cfs_period_us"))});
    }
  }
  return limits;
}

}  // namespace paramo
