#include "worker/data/cache/cache_forecast.h"

#include <sys/statvfs.h>

#include <utility>

#include "absl/strings/str_format.h"
#include "common/base/log.h"
#include "worker/data/cache/record_file.h"

namespace paramo {
namespace {

std::string DescribeRoom(double bytes) {
  return bytes < 1e9 ? absl::StrFormat("%.0f MB", bytes / 1e6)
                     : absl::StrFormat("%.1f GB", bytes / 1e9);
}

}  // namespace

CacheForecast::CacheForecast(std::string cache_dir,
                             absl::Span<const DataBlock> blocks, size_t shares)
    : cache_dir_(std::move(cache_dir)), shares_(shares) {
  for (const DataBlock& block : blocks) all_input_bytes_ += block.bytes;
}

void CacheForecast::Observe(double input_bytes, uint64_t cache_bytes) {
  if (cache_bytes < RecordFile::kMemoryBytes || std::exchange(logged_, true)) {
    return;
  }
  // Skips the forecast if the input's size or the free space is unknown.
  struct statvfs disk = {};
  if (input_bytes == 0 || ::statvfs(cache_dir_.c_str(), &disk) != 0) return;
  const double needed = all_input_bytes_ / shares_ / input_bytes * cache_bytes;
  const double room = 1.0 * disk.f_bavail * disk.f_frsize;
  const std::string text = absl::StrFormat(
      "the parsed examples%s need about %s in %s, which has %s free",
      shares_ > 1 ? " of each share" : "", DescribeRoom(needed), cache_dir_,
      DescribeRoom(room));
  if (needed > room + cache_bytes) {
    LogWarning("%s; --cache-dir selects another folder", text);
  } else {
    LogInfo("%s", text);
  }
}

}  // namespace paramo
