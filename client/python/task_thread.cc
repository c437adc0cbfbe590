#include "client/python/task_thread.h"

#include <pthread.h>

#include <condition_variable>
#include <deque>
#include <mutex>
#include <optional>
#include <thread>
#include <utility>

namespace paramo::python {

struct TaskThread::Queue {
  struct Task {
    std::move_only_function<void()> work;
    std::promise<void> done;
  };

  void Serve() {
    pthread_setname_np(pthread_self(), name);
    while (std::optional<Task> task = Take()) {
      try {
        std::exchange(task->work, nullptr)();
        task->done.set_value();
      } catch (...) {
        task->done.set_exception(std::current_exception());
      }
    }
  }

  std::optional<Task> Take() {
    std::unique_lock lock(mu);
    changed.wait(lock, [this] { return is_stopping || !tasks.empty(); });
    if (tasks.empty()) return std::nullopt;
    Task task = std::move(tasks.front());
    tasks.pop_front();
    return task;
  }

  const char* name = nullptr;
  std::mutex mu;
  std::condition_variable changed;
  std::deque<Task> tasks;
  std::shared_future<void> last;
  bool is_stopping = false;
};

TaskThread::TaskThread(const char* name) : queue_(std::make_shared<Queue>()) {
  queue_->name = name;
}

std::shared_future<void> TaskThread::Run(std::move_only_function<void()> task) {
  std::promise<void> done;
  std::shared_future<void> result = done.get_future();
  {
    const std::lock_guard lock(queue_->mu);
    if (!queue_->last.valid()) std::thread(&Queue::Serve, queue_).detach();
    queue_->last = result;
    queue_->tasks.emplace_back(std::move(task), std::move(done));
  }
  queue_->changed.notify_one();
  return result;
}

std::shared_future<void> TaskThread::last() const {
  const std::lock_guard lock(queue_->mu);
  return queue_->last;
}

void TaskThread::Stop() {
  const std::lock_guard lock(queue_->mu);
  queue_->is_stopping = true;
  queue_->changed.notify_one();
}

}  // namespace paramo::python
