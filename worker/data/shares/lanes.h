// Assigns batches to steps, independently of which workers are alive.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <vector>

#include "worker/data/shares/batch_plan.h"

namespace paramo {

// A job has one lane per configured worker. Lane l reads data shards l,
// l + lanes, ..., one batch per step, as rank l of an undisturbed bsp job does.
class Lanes {
 public:
  Lanes(const BatchPlan& plan, size_t lanes) : plan_(plan), cursors_(lanes) {
    for (size_t lane = 0; lane < lanes; ++lane) cursors_[lane].shard = lane;
  }

  const BatchPlan& plan() const { return plan_; }

  // The batches of `step` in lane order; none after the last step.
  // Cost: proportional to the distance from the previous call's step.
  std::vector<BatchId> At(uint64_t step) {
    std::vector<BatchId> batches;
    for (Cursor& cursor : cursors_) {
      uint64_t& shard = cursor.shard;
      uint64_t& first_step = cursor.first_step;
      while (step < first_step) {
        shard -= cursors_.size();
        first_step -= plan_.BatchesIn(shard);
      }
      while (shard < plan_.data_shards() &&
             step >= first_step + plan_.BatchesIn(shard)) {
        first_step += plan_.BatchesIn(shard);
        shard += cursors_.size();
      }
      if (shard >= plan_.data_shards()) continue;
      batches.push_back({shard, static_cast<uint32_t>(step - first_step)});
    }
    return batches;
  }

  // About how many epochs the lanes have read before `step`.
  double EpochsBefore(uint64_t step) const {
    const auto batches = static_cast<double>(step * cursors_.size());
    const auto per_epoch = static_cast<double>(plan_.batches_per_epoch());
    return std::min(batches / per_epoch, static_cast<double>(plan_.epochs));
  }

  // The step that has batch `id`. Cost: as for At.
  uint64_t StepOf(BatchId id) const {
    auto [shard, first_step] = cursors_[id.data_shard % cursors_.size()];
    while (shard > id.data_shard) {
      shard -= cursors_.size();
      first_step -= plan_.BatchesIn(shard);
    }
    for (; shard < id.data_shard; shard += cursors_.size()) {
      first_step += plan_.BatchesIn(shard);
    }
    return first_step + id.batch;
  }

  size_t CountExamples(const std::vector<BatchId>& batches) const {
    size_t examples = 0;
    for (const BatchId id : batches) examples += plan_.RangeOf(id).size;
    return examples;
  }

 private:
  struct Cursor {
    uint64_t shard = 0;
    uint64_t first_step = 0;  // of that shard
  };

  const BatchPlan plan_;
  std::vector<Cursor> cursors_;
};

}  // namespace paramo
