// The part of a table batch that is the same on every device: its distinct keys
// on the host, and the pull of their rows. CpuBatch and CudaBatch find the
// keys.
#pragma once

#include <pybind11/pybind11.h>

#include <cstddef>
#include <cstdint>
#include <functional>
#include <future>
#include <memory>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "absl/container/inlined_vector.h"
#include "absl/functional/function_ref.h"
#include "client/python/buffer.h"
#include "client/python/handle.h"
#include "paramo/tensor.h"

namespace paramo::python {

// The number of a module's table, and the address of the Python object of the
// table that it reads. Python keeps that object alive while the key is in use.
using TableKey = std::pair<uint64_t, uintptr_t>;

// Takes a tuple that begins as `_Input` of paramo/_core.pyi does.
TableKey KeyOfTable(const pybind11::tuple& input);
// Takes a Python integer modulo 2^64.
uint64_t KeyOfInteger(pybind11::handle number);
// Any thread may drop the result.
std::shared_ptr<void> KeepAlive(pybind11::object object);

// An *input* is the ids of one lookup, and a *member* is all inputs of one
// table. The members ascend by width, and their rows follow each other.
// Arguments and results are described in paramo/_core.pyi.
// Threads: one at a time, with the GIL.
class BatchKeys {
 public:
  virtual ~BatchKeys() = default;
  BatchKeys(const BatchKeys&) = delete;
  BatchKeys& operator=(const BatchKeys&) = delete;

  // Starts the early pull on a thread, for the tables whose owners are wanted.
  // The size of the rows is not known yet, so it allocates `floats_guess`.
  void PullEarly(ClusterHandle& cluster, size_t floats_guess,
                 absl::FunctionRef<bool(uint64_t)> is_wanted);
  // Reports the owner of each table of the early pull, and about what share of
  // its rows the later pull has transferred. That is 1 unless they have
  // arrived.
  void ReportRefetched(absl::FunctionRef<void(uint64_t, double)> report) const;
  // The size of the rows that have arrived, or 0.
  size_t arrived_floats() const { return arrived_floats_; }

  // Appends the parts of a pull of all rows, which refreshes those of an early
  // pull that has succeeded. The result must be kept until that pull is over.
  std::shared_ptr<void> AddParts(std::vector<PullPart>& parts);

  pybind11::list Firsts() const;
  bool HasInput(size_t input) const { return inputs_.at(input).exists; }
  pybind11::list Keys();
  pybind11::list FloatBounds();
  pybind11::list Highest();
  pybind11::tuple Rows() const;
  pybind11::list FindOtherRows(const pybind11::list& rows);
  void NoteArrival();
  pybind11::object Cover(const pybind11::list& inputs,
                         const pybind11::list& counts);

  struct RowBuffer;
  // The share of changed rows among so many has a standard error below 0.09.
  using RowSamples = absl::InlinedVector<uint32_t, 32>;

 protected:
  struct Input {
    size_t member = 0;
    size_t array = 0;
    std::optional<AxisRange> range;
    bool exists = false;
    size_t first = 0;  // among the ids of its member
    size_t count = 0;
  };
  struct Member {
    TableKey key;
    std::optional<Table> table;  // none: the caller reads the rows
    size_t dim = 0;
    size_t first_input = 0;
    absl::InlinedVector<size_t, 2> inputs;  // those that exist
    size_t count = 0;                       // of their ids
    size_t next = 0;  // in `inputs`, after the last one that has served a call
  };
  // The result of planning one member.
  struct Planned {
    std::span<const uint64_t> keys;
    std::span<const uint32_t> inverse;  // of the ids that the planner got
    size_t first_row = 0;
    size_t first_float = 0;
  };
  // Returns the ids of each member. They must stay valid while the function
  // exists. It runs without the GIL, possibly on the planner's thread.
  using Ids = std::vector<std::span<const uint64_t>>;
  using GetIds = std::move_only_function<Ids()>;

  BatchKeys(const pybind11::list& inputs, pybind11::object allocate);

  // Call it in the order of the inputs, for those that exist.
  void SetCount(size_t input, size_t count);
  // Announces the keys unless `keep` is 0. With `are_keys`, the ids must be
  // distinct and in the order of the requests.
  struct PlanOptions {
    bool on_thread = false;
    uint32_t keep = 0;
    bool are_keys = false;
  };
  void Plan(ClusterHandle* cluster, GetIds get_ids, const PlanOptions& options);
  // Waits for the thread, which never waits for a server. The result has a
  // further element, which begins where the rows end.
  const std::vector<Planned>& planned();

  // Offers the inputs of a table in turn, so that each of several equal calls
  // takes its own. Returns the first that `accepts`.
  std::optional<size_t> Offer(TableKey key,
                              absl::FunctionRef<bool(size_t)> accepts);

  const std::vector<Input>& inputs() const { return inputs_; }
  const std::vector<Member>& members() const { return members_; }

 private:
  struct State;

  std::shared_ptr<RowBuffer> NewRows(size_t floats) const;
  State& AwaitState();

  std::vector<Input> inputs_;
  std::vector<Member> members_;
  absl::flat_hash_map<TableKey, size_t> numbers_;  // indices of members_
  const pybind11::object allocate_;
  std::shared_ptr<State> state_;  // shared with the planner's tasks
  std::shared_future<void> planning_;
  std::vector<size_t> early_members_;
  // For each of those, SampleRows before the latest pull if that is a refresh.
  std::vector<RowSamples> samples_;
  std::vector<double> refetched_;  // likewise, once the rows have arrived
  size_t arrived_floats_ = 0;
};

}  // namespace paramo::python
