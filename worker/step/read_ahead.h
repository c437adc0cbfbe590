// Reads the next batch on another thread while the current one is trained.
#pragma once

#include <future>
#include <optional>
#include <utility>

#include "absl/status/status.h"
#include "worker/data/dataset.h"
#include "worker/data/shares/batch_plan.h"

namespace paramo {

// Borrows the data set. The destructor waits for a read in progress.
// Threads: one.
class ReadAhead {
 public:
  ReadAhead(const Dataset& dataset, const BatchPlan& plan)
      : reader_(dataset, plan) {}

  // Puts batch `id` into `out`, whose buffers are reused, and starts to read
  // `following`. Errors: those of the data set.
  absl::Status Read(BatchId id, std::optional<BatchId> following, Batch& out) {
    const bool ready = Peek() != nullptr &&
                       ahead_id_.data_shard == id.data_shard &&
                       ahead_id_.batch == id.batch;
    has_ahead_ = false;
    if (ready) {
      std::swap(out, ahead_);
    } else if (absl::Status status = reader_.Read(id, out); !status.ok()) {
      return status;
    }
    if (following.has_value()) {
      ahead_id_ = *following;
      pending_ = std::async(std::launch::async,
                            [this] { return reader_.Read(ahead_id_, ahead_); });
    }
    return absl::OkStatus();
  }

  // Waits for the following batch. Null if there is none, or its read failed.
  const Batch* Peek() {
    if (pending_.valid()) has_ahead_ = pending_.get().ok();
    return has_ahead_ ? &ahead_ : nullptr;
  }

 private:
  // These belong to the reading thread while pending_ is valid.
  BatchReader reader_;
  BatchId ahead_id_;
  Batch ahead_;

  std::future<absl::Status> pending_;
  bool has_ahead_ = false;
};

}  // namespace paramo
