#include "worker/step/read_ahead.h"

#include <algorithm>
#include <utility>

namespace paramo {

ReadAhead::ReadAhead(const Dataset& dataset, const BatchPlan& plan,
                     const Threads& threads, Prepare prepare,
                     size_t extra_depth)
    : depth_(std::min(threads.count() + 1, kDepthMax) + extra_depth),
      prepare_(std::move(prepare)),
      reader_(dataset, plan),
      preparing_("prepare", depth_ - extra_depth - 1) {}

absl::Status ReadAhead::Read(BatchId id, std::span<const BatchId> upcoming,
                             StepInput& out) {
  spare_ = std::exchange(out, {});
  Expect(0, id);
  for (size_t i = 0; i < upcoming.size(); ++i) Expect(i + 1, upcoming[i]);
  queue_.resize(upcoming.size() + 1);
  absl::Status status = queue_.front()->status.get();
  out = std::move(queue_.front()->input);
  queue_.pop_front();
  return status;
}

const StepInput* ReadAhead::Peek(size_t index) {
  if (index >= queue_.size() || !queue_[index]->status.get().ok())
    return nullptr;
  return &queue_[index]->input;
}

void ReadAhead::Expect(size_t index, BatchId id) {
  if (index < queue_.size() && queue_[index]->id.data_shard == id.data_shard &&
      queue_[index]->id.batch == id.batch) {
    return;
  }
  queue_.resize(index);
  const auto& entry = queue_.emplace_back(std::make_shared<Entry>());
  entry->id = id;
  entry->input = std::exchange(spare_, {});
  reading_.Run([this, entry] {
    const absl::Status status = reader_.Read(entry->id, entry->input.batch);
    if (!status.ok() || !prepare_) return entry->done.set_value(status);
    preparing_.Run(
        [this, entry] { entry->done.set_value(prepare_(entry->input)); });
  });
}

}  // namespace paramo
