// Finds the tasks that hold a strand for long. A task runs on the thread that
// posted it, so it may hold up an event loop too.
#pragma once

#include <cstdint>

#include "absl/time/time.h"

namespace paramo {

// Names a task in the log. By default it is the function that posts the task.
struct TaskName {
  // NOLINTNEXTLINE(google-explicit-constructor): a literal is a name
  TaskName(const char* what = __builtin_FUNCTION(),
           const char* where = __builtin_FILE())
      : text(what), file(where) {}

  const char* text;  // both are literals
  const char* file;
};

struct TaskTimes {
  absl::Duration elapsed;
  absl::Duration processor;  // without the time that the thread did not run
};

// The longest times of this process's tasks in the last one to two minutes.
// They are exact to a tick of the kernel (1 to 10 ms), and 0 if no task took
// 8 ms. Threads: any.
TaskTimes LongestTaskTimes();

// Measures the task that runs during its life, and logs a long one.
// Cost: two reads of a coarse clock, and a system call per thread and tick.
class TaskTimer {
 public:
  explicit TaskTimer(TaskName name);
  ~TaskTimer();
  TaskTimer(const TaskTimer&) = delete;
  TaskTimer& operator=(const TaskTimer&) = delete;

 private:
  const TaskName name_;
  const int64_t began_ns_;
  const int64_t processor_ns_;
};

}  // namespace paramo
