#include "worker/data/cache/cache_forecast.h"

#include <sys/statvfs.h>

#include <optional>
#include <span>
#include <utility>

#include "absl/strings/str_format.h"
#include "common/base/log.h"
#include "worker/data/cache/record_file.h"

namespace paramo {
namespace {

// Later rows may be longer as text, so only a clear shortage is an error.
constexpr double kShortageFactor = 1.5;

// A counted key takes 16 bytes, and a cached feature about 6.
constexpr double kCountsFactor = 3;
constexpr char kCountsNote[] =
    "; model.l2 needs a fifth as much again, or twice as much if most keys are "
    "rare";

constexpr char kCacheAdvice[] = "; --cache-dir selects another folder";

// Blocks with different results expand by very different factors.
absl::string_view EncodingOf(const DataBlock& block) {
  if (block.text == nullptr) return "parquet";
  for (const char* suffix : {".gz", ".bz2", ".xz", ".zst"}) {
    if (block.path.ends_with(suffix)) return suffix;
  }
  return "text";
}

std::optional<double> FindFreeBytes(const std::string& folder) {
  struct statvfs disk = {};
  // Some file systems report no size at all.
  if (::statvfs(folder.c_str(), &disk) != 0 || disk.f_blocks == 0) return {};
  return 1.0 * disk.f_bavail * disk.f_frsize;
}

std::string DescribeRoom(double bytes) {
  return bytes < 1e9 ? absl::StrFormat("%.0f MB", bytes / 1e6)
                     : absl::StrFormat("%.1f GB", bytes / 1e9);
}

}  // namespace

CacheForecast::CacheForecast(std::string cache_dir,
                             std::span<const DataBlock> blocks, size_t shares,
                             bool counts_keys)
    : cache_dir_(std::move(cache_dir)),
      shares_(shares),
      counts_keys_(counts_keys) {
  bool is_uniform = true;
  for (const DataBlock& block : blocks) {
    all_input_bytes_ += block.bytes;
    if (block.bytes == 0) continue;
    is_uniform &= EncodingOf(block) == EncodingOf(blocks.front());
    if (is_uniform) uniform_bytes_ += block.bytes;
  }
}

void CacheForecast::Observe(double input_bytes, uint64_t cache_bytes) {
  if (cache_bytes < RecordFile::kMemoryBytes || std::exchange(logged_, true)) {
    return;
  }
  // Skips the forecast if the input's size or the free space is unknown.
  const std::optional<double> room = FindFreeBytes(cache_dir_);
  if (input_bytes == 0 || !room) return;
  const double needed = all_input_bytes_ / shares_ / input_bytes * cache_bytes;
  const char* counts = counts_keys_ ? kCountsNote : "";
  if (needed * (counts_keys_ ? kCountsFactor : 1) > *room + cache_bytes) {
    LogWarning("%s%s%s", Describe(needed, *room), counts, kCacheAdvice);
  } else {
    LogInfo("%s%s", Describe(needed, *room), counts);
  }
}

absl::Status CacheForecast::CheckRoom(double input_bytes,
                                      uint64_t cache_bytes) {
  if (cache_bytes < checked_bytes_ + RecordFile::kMemoryBytes) {
    return absl::OkStatus();
  }
  checked_bytes_ = cache_bytes;
  const std::optional<double> room = FindFreeBytes(cache_dir_);
  if (input_bytes == 0 || !room) return absl::OkStatus();
  const double needed = uniform_bytes_ / shares_ / input_bytes * cache_bytes;
  if (needed - cache_bytes <= kShortageFactor * *room) return absl::OkStatus();
  return absl::ResourceExhaustedError(
      "the cache will not fit: " + Describe(needed, *room) + kCacheAdvice);
}

std::string CacheForecast::Describe(double needed_bytes,
                                    double free_bytes) const {
  return absl::StrFormat(
      "the parsed examples%s need about %s in %s, which has %s free",
      shares_ > 1 ? " of each share" : "", DescribeRoom(needed_bytes),
      cache_dir_, DescribeRoom(free_bytes));
}

}  // namespace paramo
