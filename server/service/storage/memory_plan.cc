#include "server/service/storage/memory_plan.h"

#include <malloc.h>

#include <algorithm>

#include "common/base/limits.h"
#include "common/base/resources.h"

namespace paramo {
namespace {

constexpr uint64_t kMiB = uint64_t{1} << 20;
// The largest message, with the read blocks that it pins.
constexpr uint64_t kOneMessageBytes = kMessageBytesMax + 8 * kMiB;
// The server starts four pools of this size.
constexpr int kDefaultThreadsMax = 32;

}  // namespace

ServerOptions WithDerivedSizes(ServerOptions options) {
  if (options.threads == 0) {
    options.threads = std::min(AvailableCpus(), kDefaultThreadsMax);
  }
  if (options.memory_limit == 0) options.memory_limit = AvailableMemory();
  const auto derive = [&](uint64_t& bytes, uint64_t divisor, uint64_t min,
                          uint64_t max) {
    if (bytes != 0) return;
    bytes = std::clamp(options.memory_limit / divisor / kMiB * kMiB, min, max);
  };
  derive(options.held_bytes_max, 8, kOneMessageBytes, kHeldBytesDefault);
  derive(options.reply_bytes_max, 8, kOneMessageBytes, kReplyBytesDefault);
  derive(options.receive_bytes_max, 4, 2 * kOneMessageBytes,
         kReceiveBytesDefault);
  derive(options.log_buffer_bytes, 16, kMessageBytesMax,
         kLogBufferBytesDefault);
  // A restart checks one segment at a time in memory, and reads two more than
  // it needs.
  const auto by_replay_time = static_cast<uint64_t>(
      absl::ToInt64Seconds(options.replay_time) * 16 * kMiB);
  // The log keeps up to six segments that hold nothing of use.
  const uint64_t by_disk = options.disk_limit == 0
                               ? kUnlimited
                               : options.disk_limit / 64 / kMiB * kMiB;
  derive(options.log_segment_bytes, 32, 8 * kMiB,
         std::clamp<uint64_t>(std::min(by_replay_time, by_disk), 8 * kMiB,
                              kLogSegmentBytesDefault));
  return options;
}

uint64_t StoreBatchBytes(const ServerOptions& options) {
  return std::min(64 * kMiB, options.memory_limit / 32);
}

// Together the batches take a 32nd of the memory at most.
int StoreThreads(const ServerOptions& options) {
  const uint64_t fitting = options.memory_limit / 32 / StoreBatchBytes(options);
  return static_cast<int>(
      std::clamp<uint64_t>(options.threads / 2, 1, fitting));
}

LanePlan PlanLanes(uint64_t memory_limit) {
  const uint64_t total = memory_limit / 8;
  const uint64_t bytes =
      std::clamp<uint64_t>(total / 16 / kMiB * kMiB, 16 * kMiB, kShmLaneBytes);
  return {std::clamp<uint64_t>(total / bytes, 1, kShmLanesMax), bytes};
}

void LimitAllocator(uint64_t memory_limit) {
  // Each arena keeps up to 64 MiB of free memory; glibc allows 8 per CPU.
  mallopt(M_ARENA_MAX,
          static_cast<int>(std::clamp<uint64_t>(memory_limit / (1024 * kMiB), 1,
                                                8 * AvailableCpus())));
  mallopt(M_TRIM_THRESHOLD,
          static_cast<int>(std::min(memory_limit / 8, 512 * kMiB)));
}

}  // namespace paramo
