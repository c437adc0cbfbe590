// One writer at a time, without locks held: a strand is a queue of tasks and a
// "running" flag. Whichever thread finds it idle drains it, so in the common
// case a task runs inline on the thread that read the request, without a hop.
//
//   thread A: Post(t1) -> idle: becomes the runner, runs t1 ... runs t2, t3
//   thread B:       Post(t2), Post(t3) -> busy: queued, returns at once
//
// Tasks of one strand run one after another, in the order they were posted;
// each sees the effects of those before it. A task never waits for anything:
// what must wait parks itself elsewhere and returns.
#pragma once

#include <atomic>
#include <cstdint>
#include <utility>

#include "common/strand/task_timer.h"

namespace paramo {

// A unit of work, embedded in whatever it works on: posting allocates nothing.
// The task may delete or post itself anew from within `run`.
class StrandTask {
 public:
  using Run = void (*)(StrandTask*);
  explicit StrandTask(Run run, TaskName name = "a pull or push")
      : run_(run), name_(name) {}

 private:
  friend class Strand;
  Run run_;
  TaskName name_;
  StrandTask* next_ = nullptr;
};

// Threads: Post from any. Must outlive its tasks and be idle when destroyed.
class Strand {
 public:
  Strand() = default;
  ~Strand();
  Strand(const Strand&) = delete;
  Strand& operator=(const Strand&) = delete;

  // Runs `task` now on this thread when the strand is idle (together with
  // whatever others post meanwhile), else leaves it to the runner. A post from
  // within a task of the same strand is queued.
  void Post(StrandTask* task);

  // Post for rare work: allocates.
  template <typename F>
  void PostFunction(F function, TaskName name = {}) {
    struct Owned : StrandTask {
      Owned(F f, TaskName n) : StrandTask(&Invoke, n), function(std::move(f)) {}
      static void Invoke(StrandTask* task) {
        Owned* self = static_cast<Owned*>(task);
        self->function();
        delete self;
      }
      F function;
    };
    Post(new Owned(std::move(function), name));
  }

  // Makes an idle strand busy, so that posts are only queued. If it returns
  // true, one thread must then call Drain, which runs them. In this way a long
  // task goes to another thread, and keeps its place in the order.
  bool TryClaim();
  void Drain();

  // Waits up to about 2 ms for the strand to become idle. A background thread
  // calls this between slices of its work. Otherwise an event loop that runs
  // one slice could find the next one queued, and never leave.
  void LetRunnerLeave() const;

  // For finding a task that never ends. Relaxed: both are only samples.
  bool busy() const { return head_.load(std::memory_order_relaxed) != 0; }
  uint64_t tasks_run() const {
    return tasks_run_.load(std::memory_order_relaxed);
  }

 private:
  void RunOne(StrandTask* task);

  // head_ is one of: 0, idle; kRunning, a runner works and nothing is queued;
  // else the newest queued task (a stack through next_), a runner works.
  // Protocol: Post pushes with release, so that the runner, which takes the
  // stack with acquire, sees the task's contents; the runner goes idle with
  // release and the next runner's exchange acquires it, so that each task sees
  // what the tasks before it did, whichever thread ran them.
  static constexpr uintptr_t kRunning = 1;
  std::atomic<uintptr_t> head_{0};
  std::atomic<uint64_t> tasks_run_{0};  // written by the runner only
};

}  // namespace paramo
