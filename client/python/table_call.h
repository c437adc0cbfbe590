// One call of a PyTorch table: a copy of its arguments, and later its rows.
#pragma once

#include <pybind11/pybind11.h>

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "paramo/key_plan.h"
#include "paramo/table.h"

namespace paramo::python {

// The number of a module's table, and the address of the Python object of the
// table that it reads. Python keeps that object alive while the key is in use.
using TableKey = std::pair<uint64_t, uintptr_t>;

inline TableKey KeyOfTable(uint64_t owner, pybind11::handle table) {
  return {owner, reinterpret_cast<uintptr_t>(table.ptr())};
}

// Takes a Python integer modulo 2^64.
uint64_t KeyOfInteger(pybind11::handle number);

// The distinct keys of one table's calls, and their rows.
struct PlannedRows {
  Table table;
  KeyPlan plan;
  std::span<const float> rows;   // [keys, dim]; empty if nothing reads them
  std::shared_ptr<void> memory;  // of `rows`
};

// Arguments and errors are described in paramo/_core.pyi.
// Threads: `pulled` and `first` are set once, with the GIL. The rest is fixed.
struct TableCall {
  TableCall(pybind11::handle read_table, uint64_t owner, int pooling_mode,
            pybind11::handle padding_key, size_t output_count,
            pybind11::handle given_ids, pybind11::handle given_offsets,
            pybind11::handle given_weights, uint64_t key_count);

  // Where the ids of output `index` start; `used` for index == outputs.
  int64_t Start(size_t index) const {
    return offsets.empty() ? static_cast<int64_t>(index) : offsets[index];
  }
  size_t dim() const { return table.dim(); }

  Table table;
  TableKey key;
  Bags::Mode mode;
  std::optional<uint64_t> padding;
  bool is_weighted;
  size_t outputs;
  size_t used = 0;  // the ids before the end of the last bag
  std::vector<uint64_t> ids;
  std::vector<int64_t> offsets;  // [outputs + 1]; empty if output i has id i
  std::vector<float> weights;

  std::shared_ptr<const PlannedRows> pulled;
  size_t first = 0;  // where `ids` start among those of pulled->plan
};

// Throws ValueError unless each call has its rows.
std::vector<std::shared_ptr<TableCall>> PulledCalls(
    const pybind11::list& calls);

}  // namespace paramo::python
