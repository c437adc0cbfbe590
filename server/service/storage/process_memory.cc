#include "server/service/storage/process_memory.h"

#include <malloc.h>

#include <algorithm>
#include <fstream>
#include <limits>
#include <string>

#include "common/base/limits.h"
#include "common/base/resources.h"
#include "server/table/block.h"

namespace paramo {
namespace {

// The code and the log's buffer must stay in memory. The remaining file pages
// are those of spilled rounds.
constexpr uint64_t kFileBytesMax = (uint64_t{48} << 20) + kLogKeptBytes;

}  // namespace

uint64_t MeasureProcessMemory() {
  std::ifstream status("/proc/self/status");
  return ReadProcessMemory(status);
}

uint64_t ReadProcessMemory(std::istream& status) {
  uint64_t parts = 0;
  uint64_t total = 0;
  for (std::string field; status >> field;) {
    uint64_t kib = 0;
    if (field.starts_with("Rss") && status >> kib) {
      parts +=
          field == "RssFile:" ? std::min(kib << 10, kFileBytesMax) : kib << 10;
    } else if (field == "VmRSS:" && status >> kib) {
      total = kib << 10;
    }
    status.ignore(std::numeric_limits<std::streamsize>::max(), '\n');
  }
  return parts > 0 ? parts : total;
}

uint64_t MeasureCacheRoom() {
  const uint64_t allowed = AvailableMemory();
  uint64_t bytes = allowed - std::min(allowed, MeasureProcessMemory());
  std::ifstream info("/proc/meminfo");
  for (std::string field; info >> field;) {
    uint64_t kib = 0;
    if (field == "MemAvailable:" && info >> kib) {
      bytes = std::min(bytes, kib << 10);
      break;
    }
    info.ignore(std::numeric_limits<std::streamsize>::max(), '\n');
  }
  return bytes / 4 * 3;
}

void ReleaseFreeMemory() {
  malloc_trim(0);
  ReleaseFreeBlocks();
}

}  // namespace paramo
