// The lookups of a batch in any number of tables: their plans, and one buffer
// for all their rows.
#pragma once

#include <pybind11/pybind11.h>

#include <cstdint>
#include <future>
#include <memory>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "absl/container/inlined_vector.h"
#include "absl/functional/function_ref.h"
#include "client/python/handle.h"
#include "client/python/table_call.h"
#include "paramo/tensor.h"

namespace paramo::python {

// Arguments and results are described in paramo/_core.pyi.
// Threads: one at a time, with the GIL.
class Lookups {
 public:
  explicit Lookups(size_t expected);

  // Adds the lookup `number`, whose ids `append` adds to its argument. If that
  // function returns false, only the table is added.
  void Add(TableKey key, const Table& table, size_t number,
           absl::FunctionRef<bool(std::vector<uint64_t>&)> append);
  // Follows all calls of Add. Announces the keys unless `keep` is 0.
  void Plan(ClusterHandle& cluster, bool on_thread, uint32_t keep);

  // Starts the early pull on a thread, for the tables whose owners are wanted.
  void PullEarly(ClusterHandle& cluster,
                 absl::FunctionRef<bool(uint64_t)> is_wanted);
  // Reports the owner of each table of the early pull, and about what share of
  // its rows the later pull has transferred. That is 1 unless they have
  // arrived.
  void ReportRefetched(bool has_arrived,
                       absl::FunctionRef<void(uint64_t, double)> report);

  // Appends the parts of a pull of all rows, which refreshes those of an early
  // pull that has succeeded. The result must be kept until that pull is over.
  std::shared_ptr<void> AddParts(std::vector<PullPart>& parts);

  bool HasLookup(size_t table) const;
  pybind11::list Serve(const pybind11::list& calls);
  pybind11::list FindOtherRows(const pybind11::list& rows);
  pybind11::bytearray Keys(size_t table);
  pybind11::tuple Rows(size_t table);

  struct RowBuffer;
  // The share of changed rows among so many has a standard error below 0.09.
  using RowSamples = absl::InlinedVector<uint32_t, 32>;

 private:
  struct State;
  // One of the wanted lookups.
  struct Offer {
    size_t number = 0;
    size_t first = 0;  // among the ids of its table
    size_t count = 0;
  };
  struct Member {
    uint64_t owner = 0;
    absl::InlinedVector<Offer, 1> offers;
    size_t next = 0;  // the offer after the last one that has served a call
    std::shared_ptr<const PlannedRows> planned;
  };

  // Throws ValueError unless a pull has started.
  const std::vector<Member>& Pulled();

  // Waits for the thread, which never waits for a server.
  State& Planned();

  std::shared_ptr<State> state_;  // shared with the planner's tasks
  std::shared_future<void> planned_;
  absl::flat_hash_map<TableKey, size_t> numbers_;  // indices of members_
  std::vector<Member> members_;                    // one for each table
  bool has_offers_ = false;
  std::vector<size_t> early_tables_;
  // For each of those, SampleRows before the latest pull if that is a refresh.
  std::vector<RowSamples> samples_;
};

}  // namespace paramo::python
