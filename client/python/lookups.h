// The lookups of a batch in any number of tables: their plans, and one buffer
// for all their rows.
#pragma once

#include <pybind11/pybind11.h>

#include <cstdint>
#include <functional>
#include <future>
#include <memory>
#include <vector>

#include "client/python/handle.h"
#include "paramo/tensor.h"

namespace paramo::python {

// Arguments and results are described in paramo/_core.pyi.
// Threads: one at a time, with the GIL.
class Lookups {
 public:
  Lookups(ClusterHandle& cluster, const pybind11::list& tables,
          const pybind11::list& ids, bool on_thread, uint32_t keep);

  // Starts the early pull of the tables with these indices on a thread.
  void PullEarly(ClusterHandle& cluster, const pybind11::list& indices);

  // Appends the parts of a pull of all rows, which refreshes those of an early
  // pull that has succeeded. The result must be kept until that pull is over.
  std::shared_ptr<void> AddParts(std::vector<PullPart>& parts);

  pybind11::list Refetched();
  pybind11::tuple Layout();
  pybind11::bytearray Inverse();

  struct RowBuffer;

 private:
  struct State;

  // Runs `work` after the work that was started before.
  void Start(ClusterHandle& cluster, bool on_thread,
             std::function<void(State&, Cluster&)> work);
  // Waits for the thread, which never waits for a server.
  State& Planned();

  // Shared with the thread. That is detached, so that a forked child can drop
  // this object; ClusterHandle::Close waits for it.
  std::shared_ptr<State> state_;
  std::shared_future<void> planned_;
};

}  // namespace paramo::python
