#include "worker/gossip/peer_batches.h"

#include <algorithm>
#include <utility>

#include "common/base/status.h"

namespace paramo {

PeerBatches::PeerBatches(const Workload& work)
    : features_(work.train->features()),
      lanes_(work.job.Plan(work.train->examples()), work.job.workers),
      reader_(*work.train, lanes_.plan()) {}

std::optional<double> PeerBatches::EpochAt(uint64_t step) {
  const std::vector<BatchId> batches = lanes_.At(step);
  if (batches.empty()) return std::nullopt;
  return static_cast<double>(batches[0].data_shard) /
         static_cast<double>(lanes_.plan().data_shards_per_epoch());
}

absl::Status PeerBatches::Read(uint64_t step, size_t rank, size_t size,
                               Batch& out) {
  const std::vector<BatchId> batches = lanes_.At(step);
  const size_t total = lanes_.CountExamples(batches);
  const size_t begin = total * rank / size;
  const size_t end = total * (rank + 1) / size;
  out = {};
  out.size = end - begin;
  out.number = step;
  for (size_t next = 0; const BatchId id : batches) {
    const size_t first =
        std::exchange(next, next + lanes_.plan().RangeOf(id).size);
    const size_t from = std::clamp(begin, first, next) - first;
    const size_t to = std::clamp(end, first, next) - first;
    if (from == to) continue;
    PARAMO_RETURN_IF_ERROR(reader_.Read(id, lane_batch_));
    const auto append = [&](auto& part, const auto& lane, size_t width) {
      part.insert(part.end(), lane.begin() + from * width,
                  lane.begin() + to * width);
    };
    append(out.indices, lane_batch_.indices, 1);
    append(out.labels, lane_batch_.labels, 1);
    append(out.features, lane_batch_.features, features_);
  }
  return absl::OkStatus();
}

}  // namespace paramo
