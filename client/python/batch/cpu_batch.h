// A table batch whose ids are on the host.
#pragma once

#include <pybind11/pybind11.h>

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "client/core/calls/pooling.h"
#include "client/python/batch/batch_keys.h"
#include "client/python/batch/host_call.h"

namespace paramo::python {

// Arguments and results are described in paramo/_core.pyi.
// Threads: Serve one at a time, and the rest any; all with the GIL.
class CpuBatch : public BatchKeys {
 public:
  CpuBatch(ClusterHandle* cluster, const pybind11::list& given,
           const pybind11::list& arrays, pybind11::object allocate,
           bool on_thread, uint32_t keep);

  pybind11::list Serve(const pybind11::list& calls);

  // cpu_batch.cc: these compute on the CPU.
  void Pool(const pybind11::list& calls, const pybind11::list& indices,
            pybind11::handle rows, const pybind11::list& outputs);
  void PoolColumns(const pybind11::list& calls, const pybind11::list& indices,
                   pybind11::handle rows, pybind11::handle matrix,
                   const pybind11::list& starts);
  void FindMaxima(const pybind11::list& calls, const pybind11::list& indices,
                  pybind11::handle rows);
  void SumGradients(const pybind11::list& calls, const pybind11::list& indices,
                    const pybind11::list& grads, pybind11::handle result);
  void FindWeightGradients(const pybind11::list& calls,
                           const pybind11::list& indices, pybind11::handle rows,
                           const pybind11::list& grads,
                           const pybind11::list& results);

  // operator_arguments.cc: these prepare PyTorch's operators instead.
  pybind11::tuple PoolArguments(const pybind11::list& calls,
                                const pybind11::list& indices,
                                bool keeps_padding);
  pybind11::tuple SumArguments(const pybind11::list& calls,
                               const pybind11::list& indices);

 private:
  // A call, with its place in this batch.
  struct Use {
    HostCall* call;
    client::PooledIds ids;
    size_t member;
    size_t first_float;  // of the member's rows
    size_t first_sum;    // its first row among the members that have a use
  };
  struct Uses {
    std::vector<Use> all;
    size_t sum_rows = 0;
  };

  // Throws ValueError unless each call fits its input.
  Uses UsesOf(const pybind11::list& calls, const pybind11::list& indices);
  // Throws ValueError unless the array has the size of this batch's rows.
  const float* RowsOf(pybind11::handle array, Borrowed& memory);

  // By member. Shared with the planner's task.
  std::shared_ptr<std::vector<std::vector<uint64_t>>> ids_;
};

}  // namespace paramo::python
