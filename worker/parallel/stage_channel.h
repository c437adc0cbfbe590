// Moves arrays between two adjacent stages while both compute.
#pragma once

#include <deque>
#include <future>
#include <memory>
#include <thread>
#include <vector>

#include "absl/status/statusor.h"
#include "common/base/mutex.h"
#include "paramo/collective.h"

namespace paramo {

// One end of a one-way link. A thread runs the transfers in the order in which
// they were queued. Errors: those of Collective. Threads: any.
class StageChannel {
 public:
  using Transfer = std::future<absl::StatusOr<std::vector<float>>>;

  // `pair` has two ranks.
  explicit StageChannel(std::unique_ptr<Collective> pair);
  // Waits for the queued transfers. To cancel them, abort the group.
  ~StageChannel();

  Transfer Send(std::vector<float> values);  // yields no values
  Transfer Receive(size_t count);

 private:
  using Task = std::packaged_task<absl::StatusOr<std::vector<float>>()>;

  Transfer Enqueue(Task task);
  Task Dequeue();  // invalid once the channel is closed and empty

  const std::unique_ptr<Collective> pair_;

  Mutex mu_;
  CondVar changed_;
  std::deque<Task> tasks_ ABSL_GUARDED_BY(mu_);
  bool closed_ ABSL_GUARDED_BY(mu_) = false;

  std::thread thread_;
};

}  // namespace paramo
