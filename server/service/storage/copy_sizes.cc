#include "server/service/storage/copy_sizes.h"

#include "server/shard/shard.h"

namespace paramo {

void CopySizes::Update(Shard& shard, absl::Duration now) {
  constexpr absl::Duration kSamplePeriod = absl::Milliseconds(500);
  if (now < due_[shard.id()]) return;
  due_[shard.id()] = now + kSamplePeriod;
  const Sample sample = {.bytes = shard.EstimateDiskBytes(),
                         .history = shard.replica().history(),
                         .lsn = shard.replica().last(),
                         .staged_bytes = shard.checkpoints().staged_bytes(),
                         .memory = RowEvictor::EstimateNeed(shard.tables())};
  MutexLock lock(mu_);
  samples_[shard.id()] = sample;
}

std::map<ShardId, CopySizes::Sample> CopySizes::List() const {
  MutexLock lock(mu_);
  return samples_;
}

}  // namespace paramo
