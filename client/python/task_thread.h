// A thread that runs a connection's background work in its order.
#pragma once

#include <functional>
#include <future>
#include <memory>

namespace paramo::python {

// The thread starts with the first task. It is detached, because a task may
// hold the last reference to this object's owner.
// Threads: any, with the GIL or without. A task must not use Python.
class TaskThread {
 public:
  explicit TaskThread(const char* name);
  ~TaskThread() { Stop(); }
  TaskThread(const TaskThread&) = delete;
  TaskThread& operator=(const TaskThread&) = delete;

  // The result is ready once the task has run and has been destroyed.
  std::shared_future<void> Run(std::move_only_function<void()> task);
  // Returns the result of the last call of Run; it is invalid without one.
  std::shared_future<void> last() const;
  // Lets the thread end after the tasks that it has. Add no further task.
  void Stop();

 private:
  struct Queue;

  const std::shared_ptr<Queue> queue_;  // shared with the thread
};

}  // namespace paramo::python
