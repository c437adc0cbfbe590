// The lookups of a batch in any number of tables: their plans, and one buffer
// for all their rows.
#pragma once

#include <pybind11/pybind11.h>

#include <cstdint>
#include <functional>
#include <future>
#include <memory>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "absl/container/inlined_vector.h"
#include "client/python/handle.h"
#include "client/python/table_call.h"
#include "paramo/tensor.h"

namespace paramo::python {

// Arguments and results are described in paramo/_core.pyi.
// Threads: one at a time, with the GIL.
class Lookups {
 public:
  Lookups(ClusterHandle& cluster, const pybind11::list& wanted, bool on_thread,
          uint32_t keep);

  // Starts the early pull of the tables with these indices on a thread.
  void PullEarly(ClusterHandle& cluster, const pybind11::list& indices);

  // Appends the parts of a pull of all rows, which refreshes those of an early
  // pull that has succeeded. The result must be kept until that pull is over.
  std::shared_ptr<void> AddParts(std::vector<PullPart>& parts);

  pybind11::list Refetched();
  pybind11::list Serve(const pybind11::list& calls);
  pybind11::list FindOtherRows(const pybind11::list& rows);
  pybind11::bytearray Keys(size_t table);
  pybind11::tuple Rows(size_t table);

  struct RowBuffer;

 private:
  struct State;
  // One of the wanted lookups.
  struct Offer {
    size_t number = 0;
    size_t first = 0;  // among the ids of its table
    size_t count = 0;
  };
  struct Member {
    absl::InlinedVector<Offer, 1> offers;
    size_t next = 0;  // the offer after the last one that has served a call
    std::shared_ptr<const PlannedRows> planned;
  };

  // Throws ValueError unless a pull has started.
  const std::vector<Member>& Pulled();

  // Runs `work` after the work that was started before.
  void Start(ClusterHandle& cluster, bool on_thread,
             std::function<void(State&, Cluster&)> work);
  // Waits for the thread, which never waits for a server.
  State& Planned();

  // Shared with the thread. That is detached, so that a forked child can drop
  // this object; ClusterHandle::Close waits for it.
  std::shared_ptr<State> state_;
  std::shared_future<void> planned_;
  absl::flat_hash_map<TableKey, size_t> numbers_;  // indices of members_
  std::vector<Member> members_;                    // one for each table
};

}  // namespace paramo::python
