// A checked copy of the arguments of one call of a table, on the host.
#pragma once

#include <pybind11/pybind11.h>

#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "client/python/batch/batch_keys.h"
#include "paramo/key_plan.h"

namespace paramo::python {

// Arguments and errors are described in paramo/_core.pyi.
// Threads: pooling sets `winners`, before any sum. The rest is fixed.
struct HostCall {
  HostCall(const pybind11::tuple& input, int pooling_mode,
           pybind11::handle padding_key, size_t output_count,
           pybind11::handle given_ids, pybind11::handle given_offsets,
           pybind11::handle given_weights, uint64_t key_count);

  // Where the ids of output `index` start; `used` for index == outputs.
  size_t Start(size_t index) const {
    return offsets.empty() ? index : static_cast<size_t>(offsets[index]);
  }
  // Throws ValueError if this is a maximum that has no `winners`.
  void CheckWinners(size_t dim) const;

  TableKey key;
  Bags::Mode mode;  // kRows also if that gives the same results
  std::optional<uint64_t> padding;
  size_t outputs;
  size_t used = 0;  // the ids before the end of the last bag
  std::vector<uint64_t> ids;
  std::vector<int64_t> offsets;   // [outputs + 1]; empty with kRows
  std::vector<float> weights;     // empty without weights
  std::vector<uint32_t> winners;  // of a maximum; see FindMaxima
};

}  // namespace paramo::python
