// Work on a shard's strand for a thread that may wait for it.
#pragma once

#include <future>

#include "server/shard/shard.h"

namespace paramo {

// Runs `work` on the shard's strand and waits for it. Never call this on a
// strand.
template <typename F>
void RunOn(Shard& shard, F work, TaskName name = {}) {
  std::promise<void> finished;
  const auto task = [&] {
    work();
    finished.set_value();
  };
  shard.Post(task, name);
  finished.get_future().wait();
}

// RunOn for one of many slices of background work.
template <typename F>
void RunSliceOn(Shard& shard, F work, TaskName name = {}) {
  shard.strand().LetRunnerLeave();
  RunOn(shard, work, name);
}

}  // namespace paramo
