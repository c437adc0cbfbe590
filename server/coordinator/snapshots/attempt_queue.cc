#include "server/coordinator/snapshots/attempt_queue.h"

#include "absl/algorithm/container.h"

namespace paramo {

AttemptQueue::Entry::Entry(AttemptQueue& queue, uint64_t id)
    : queue_(queue), id_(id) {
  MutexLock lock(queue_.mu_);
  queue_.running_.insert(id_);
}

AttemptQueue::Entry::~Entry() {
  Yield();
  MutexLock lock(queue_.mu_);
  queue_.running_.erase(id_);
}

bool AttemptQueue::Entry::TryTakeTurn() {
  MutexLock lock(queue_.mu_);
  if (!absl::c_linear_search(queue_.queued_, id_)) {
    queue_.queued_.push_back(id_);
  }
  return queue_.queued_.front() == id_;
}

void AttemptQueue::Entry::Yield() {
  MutexLock lock(queue_.mu_);
  std::erase(queue_.queued_, id_);
}

std::set<uint64_t> AttemptQueue::running() const {
  MutexLock lock(mu_);
  return running_;
}

}  // namespace paramo
