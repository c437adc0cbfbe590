#include "server/service/storage/derived_sizes.h"

#include <malloc.h>

#include <algorithm>

#include "common/base/resources.h"
#include "server/table/memory/memory_policy.h"

namespace paramo {
namespace {

constexpr uint64_t kMiB = uint64_t{1} << 20;
// The server starts four pools of this size.
constexpr int kDefaultThreadsMax = 32;

// The largest log segment that the replay time and the disk allow.
uint64_t SegmentBytesAllowed(const ServerOptions& options) {
  // A restart reads two segments more than it needs.
  const auto by_replay_time = static_cast<uint64_t>(
      absl::ToInt64Seconds(options.replay_time) * 16 * kMiB);
  // The log keeps up to six segments that hold nothing of use.
  const uint64_t by_disk = options.disk_limit == 0
                               ? kUnlimited
                               : options.disk_limit / 64 / kMiB * kMiB;
  return std::max(std::min(by_replay_time, by_disk), 8 * kMiB);
}

}  // namespace

ServerOptions WithDerivedSizes(ServerOptions options) {
  if (options.threads == 0) {
    options.threads = std::min(AvailableCpus(), kDefaultThreadsMax);
  }
  if (options.memory_limit == 0) options.memory_limit = AvailableMemory();
  const BufferPlan plan = BufferPlan::Of(options.memory_limit);
  const auto derive = [](uint64_t& bytes, uint64_t planned) {
    if (bytes == 0) bytes = planned;
  };
  derive(options.held_bytes_max, plan.held);
  derive(options.reply_bytes_max, plan.replies);
  derive(options.receive_bytes_max, plan.receive);
  derive(options.log_buffer_bytes, plan.log);
  derive(options.log_segment_bytes,
         std::min(plan.log_segment, SegmentBytesAllowed(options)));
  return options;
}

uint64_t StoreBatchBytes(const ServerOptions& options) {
  return BufferPlan::Of(options.memory_limit).store_batch;
}

int StoreThreads(const ServerOptions& options) {
  const BufferPlan plan = BufferPlan::Of(options.memory_limit);
  return static_cast<int>(std::clamp<uint64_t>(
      options.threads / 2, 1, plan.store_batches / plan.store_batch));
}

void LimitAllocator(uint64_t memory_limit) {
  const BufferPlan plan = BufferPlan::Of(memory_limit);
  // By default, glibc allows 8 arenas per CPU.
  const uint64_t arenas_max = 8 * static_cast<uint64_t>(AvailableCpus());
  mallopt(M_ARENA_MAX,
          static_cast<int>(std::min(plan.heap_arenas, arenas_max)));
  mallopt(M_TRIM_THRESHOLD, static_cast<int>(plan.free_heap));
}

}  // namespace paramo
