// The size and position of each copy of a shard on this server.
#pragma once

#include <cstdint>
#include <map>
#include <vector>

#include "absl/time/time.h"
#include "common/base/ids.h"
#include "common/base/mutex.h"
#include "server/table/memory/row_memory.h"

namespace paramo {

class Shard;

// Shards are sampled during their ticks, so a reader never waits for a strand.
// Threads: any, after SetShardCount.
class CopySizes {
 public:
  struct Sample {
    uint64_t bytes = 0;  // that its current rows take on a disk
    HistoryId history = 0;
    Lsn lsn = 0;
    uint64_t staged_bytes = 0;
    MemoryNeed memory = {};
  };

  void SetShardCount(size_t count) {
    due_.assign(count, -absl::InfiniteDuration());
  }
  // On the shard's strand. Does nothing if the last sample is recent.
  void Update(Shard& shard, absl::Duration now);
  std::map<ShardId, Sample> List() const;

 private:
  std::vector<absl::Duration> due_;  // by shard; each is used on its strand
  mutable Mutex mu_;
  std::map<ShardId, Sample> samples_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
