// The first two stages of a worker's pipeline: reads the coming batches on one
// thread, and prepares their keys on other threads.
#pragma once

#include <deque>
#include <functional>
#include <future>
#include <memory>
#include <span>
#include <vector>

#include "absl/status/status.h"
#include "common/base/worker_pool.h"
#include "common/threads/threads.h"
#include "worker/data/shares/batch_plan.h"
#include "worker/step/step_input.h"

namespace paramo {

// Borrows the data set. The destructor waits for the work in progress.
// Threads: one.
class ReadAhead {
 public:
  // Completes an input whose batch has been read. Several calls run at once.
  using Prepare = std::function<absl::Status(StepInput&)>;

  // The caller uses Peek for `extra_depth` batches beyond the first.
  ReadAhead(const Dataset& dataset, const BatchPlan& plan,
            const Threads& threads = {}, Prepare prepare = {},
            size_t extra_depth = 0);

  // How many upcoming batches keep all threads busy.
  size_t depth() const { return depth_; }
  static constexpr size_t kDepthMax = 6;  // without the extra depth

  // Puts batch `id` into `out`, whose buffers are reused, and starts on the
  // batches that are expected to follow. Errors: those of the data set and of
  // `prepare`.
  absl::Status Read(BatchId id, std::span<const BatchId> upcoming,
                    StepInput& out);

  // Waits for the upcoming batch at `index`. The result is valid until Read. It
  // is null if there is no such batch, or if reading the batch has failed.
  const StepInput* Peek(size_t index = 0);

 private:
  // `input` belongs to the other threads until `status` is ready.
  struct Entry {
    BatchId id;
    StepInput input;
    std::promise<absl::Status> done;
    std::shared_future<absl::Status> status = done.get_future();
  };

  // Makes batch `id` the entry at `index` of the queue.
  void Expect(size_t index, BatchId id);

  const size_t depth_;
  const Prepare prepare_;
  BatchReader reader_;  // used only by the thread of `reading_`
  // An entry is shared with the task that works on the entry.
  std::deque<std::shared_ptr<Entry>> queue_;
  StepInput spare_;  // the buffers for the next entry

  WorkerPool preparing_;
  WorkerPool reading_{"read", 1};
};

}  // namespace paramo
