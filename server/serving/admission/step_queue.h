// Long jobs that never block. The event loops run them in short steps, between
// their reads and writes. On separate threads, the jobs would compete with the
// loops, and excess requests would wait unseen in the sockets.
#pragma once

#include <cstddef>
#include <deque>
#include <functional>
#include <memory>
#include <vector>

#include "absl/status/status.h"
#include "common/base/mutex.h"
#include "server/serving/admission/work_queue.h"

namespace paramo::serving {

// Jobs start in the order of their turns. A loop finishes one job before it
// takes the next, so the job's memory stays in one processor's cache. Threads:
// any.
class StepQueue {
 public:
  // Does one step and returns whether more remain. If the job has waited too
  // long, its only call has a `refusal`, and must return false.
  using Step = std::function<bool(const absl::Status& refusal)>;

  struct Remaining {
    bool for_this_loop = false;
    bool for_other_loops = false;
  };

  // `turns` admits the jobs. It must have one turn per loop, and no other user
  // may join it.
  explicit StepQueue(WorkQueue& turns)
      : turns_(turns), running_(turns.running_max()) {}

  // Errors: OverloadedError; `step` is then never called
  absl::Status Push(const WorkQueue::Demand& demand, Step step);
  // Runs at most one step. Each `loop` number belongs to one thread.
  Remaining RunStep(size_t loop);

 private:
  struct Job {
    explicit Job(WorkQueue& turns) : turn(turns) {}

    WorkQueue::Turn turn;
    Step step;
  };

  // Both return null if no job waits.
  std::unique_ptr<Job> StartNext();
  std::unique_ptr<Job> Pop();

  WorkQueue& turns_;
  std::vector<std::unique_ptr<Job>> running_;  // by loop

  Mutex mu_;
  // Each is in the order of its turns.
  std::deque<std::unique_ptr<Job>> of_peers_ ABSL_GUARDED_BY(mu_);
  std::deque<std::unique_ptr<Job>> of_clients_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo::serving
