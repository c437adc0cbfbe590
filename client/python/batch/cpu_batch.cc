#include "client/python/batch/cpu_batch.h"

#include <algorithm>
#include <utility>

#include "client/python/bind.h"
#include "client/python/buffer.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

// Only the outputs of an `Embedding` have gradients in several blocks.
void AddStrided(client::PooledIds ids, const StridedRows& grads,
                const uint32_t* winners, float* sums) {
  if (grads.is_matrix()) {
    return client::AddGradients(ids, {grads.values, grads.stride}, winners,
                                sums);
  }
  const std::span<const uint32_t> inverse = ids.inverse;
  for (size_t at = 0; at < inverse.size(); at += grads.block_rows) {
    ids.inverse = inverse.subspan(at, grads.block_rows);
    const auto block = grads.values.subspan(grads.Row(at) - grads.Row(0));
    client::AddGradients(ids, {block, grads.stride}, winners, sums);
  }
}

StridedRows GradientsOf(const client::PooledIds& ids, py::handle array,
                        Borrowed& memory) {
  const StridedRows grads = memory.Rows(array, ids.outputs(), ids.dim);
  if (ids.bags.mode != Bags::Mode::kRows && !grads.is_matrix()) {
    throw py::value_error("the gradient of bags is not a matrix");
  }
  return grads;
}

}  // namespace

CpuBatch::CpuBatch(ClusterHandle* cluster, const py::list& given,
                   const py::list& arrays, py::object allocate, bool on_thread,
                   uint32_t keep)
    : BatchKeys(given, std::move(allocate)),
      ids_(std::make_shared<std::vector<std::vector<uint64_t>>>(
          members().size())) {
  for (size_t i = 0; i < inputs().size(); ++i) {
    const py::object array = arrays[inputs()[i].array];
    if (array.is_none()) continue;
    std::vector<uint64_t>& ids = (*ids_)[inputs()[i].member];
    const size_t before = ids.size();
    if (py::isinstance<HostCall>(array)) {
      const auto& call = array.cast<const HostCall&>();
      ids.append_range(std::span(call.ids).first(call.used));
    } else if (!AppendIntegers(array, inputs()[i].range, ids)) {
      continue;
    }
    SetCount(i, ids.size() - before);
  }
  Plan(cluster, [ids = ids_] { return Ids(ids->begin(), ids->end()); },
       {.on_thread = on_thread, .keep = keep});
}

py::list CpuBatch::Serve(const py::list& calls) {
  py::list found;
  for (const py::handle item : calls) {
    const auto& call = item.cast<const HostCall&>();
    const auto taken = Offer(call.key, [&](size_t index) {
      const Input& input = inputs()[index];
      const auto own =
          std::span((*ids_)[input.member]).subspan(input.first, input.count);
      return (own.size() == call.ids.size() || own.size() == call.used) &&
             std::equal(own.begin(), own.end(), call.ids.begin());
    });
    found.append(taken.has_value() ? static_cast<int64_t>(*taken) : -1);
  }
  return found;
}

CpuBatch::Uses CpuBatch::UsesOf(const py::list& calls,
                                const py::list& indices) {
  const std::vector<Planned>& plans = planned();
  Uses uses;
  uses.all.reserve(calls.size());
  std::vector<size_t> first_sums(members().size());
  for (size_t i = 0; i < calls.size(); ++i) {
    auto& call = calls[i].cast<HostCall&>();
    const Input& input = inputs().at(indices[i].cast<size_t>());
    const Planned& plan = plans[input.member];
    if (call.key != members()[input.member].key || call.used > input.count) {
      throw py::value_error("a call does not belong to its input");
    }
    client::PooledIds ids = {
        .inverse = plan.inverse.subspan(input.first, call.used),
        .dim = members()[input.member].dim,
        .bags = {call.mode, call.offsets, call.weights}};
    if (call.padding.has_value()) {
      const size_t at =
          std::ranges::find(call.ids, *call.padding) - call.ids.begin();
      if (at < call.used) ids.padding = ids.inverse[at];
    }
    uses.all.push_back({&call, ids, input.member, plan.first_float, 0});
    first_sums[input.member] = plan.keys.size();
  }
  for (size_t& first : first_sums) {
    uses.sum_rows += std::exchange(first, uses.sum_rows);
  }
  for (Use& use : uses.all) use.first_sum = first_sums[use.member];
  return uses;
}

const float* CpuBatch::RowsOf(py::handle array, Borrowed& memory) {
  const std::span<const float> rows = memory.Floats(array);
  if (rows.size() != planned().back().first_float) {
    throw py::value_error("the rows do not fit the keys");
  }
  return rows.data();
}

void CpuBatch::Pool(const py::list& calls, const py::list& indices,
                    py::handle rows, const py::list& outputs) {
  Borrowed memory;
  const std::vector<Use> uses = UsesOf(calls, indices).all;
  const float* values = RowsOf(rows, memory);
  std::vector<float*> targets;
  for (size_t i = 0; i < uses.size(); ++i) {
    const std::span<float> out = memory.WritableFloats(outputs[i]);
    if (out.size() != uses[i].ids.outputs() * uses[i].ids.dim) {
      throw py::value_error("an output has the wrong size");
    }
    targets.push_back(out.data());
  }
  const py::gil_scoped_release released;
  for (size_t i = 0; i < uses.size(); ++i) {
    const Use& use = uses[i];
    client::PoolRows(use.ids, values + use.first_float, targets[i],
                     use.ids.dim);
  }
}

void CpuBatch::PoolColumns(const py::list& calls, const py::list& indices,
                           py::handle rows, py::handle matrix,
                           const py::list& starts) {
  Borrowed memory;
  const std::vector<Use> uses = UsesOf(calls, indices).all;
  const float* values = RowsOf(rows, memory);
  size_t stride = 0;
  const std::span<float> floats = memory.WritableMatrix(matrix, stride);
  std::vector<float*> targets(uses.size());
  for (size_t i = 0; i < uses.size(); ++i) {
    const client::PooledIds& ids = uses[i].ids;
    if (ids.outputs() == 0) continue;
    const auto start = starts[i].cast<size_t>();
    const size_t count = (ids.outputs() - 1) * stride + ids.dim;
    if (start > floats.size() || count > floats.size() - start) {
      throw py::value_error("an output does not fit into the matrix");
    }
    targets[i] = floats.data() + start;
  }
  const py::gil_scoped_release released;
  for (size_t i = 0; i < uses.size(); ++i) {
    const Use& use = uses[i];
    client::PoolRows(use.ids, values + use.first_float, targets[i], stride);
  }
}

void CpuBatch::FindMaxima(const py::list& calls, const py::list& indices,
                          py::handle rows) {
  Borrowed memory;
  const std::vector<Use> uses = UsesOf(calls, indices).all;
  const float* values = RowsOf(rows, memory);
  const py::gil_scoped_release released;
  for (const Use& use : uses) {
    std::vector<uint32_t>& winners = use.call->winners;
    if (use.call->mode != Bags::Mode::kMax || !winners.empty()) continue;
    winners.resize(use.ids.outputs() * use.ids.dim);
    client::FindMaxima(use.ids, values + use.first_float, winners.data());
  }
}

void CpuBatch::SumGradients(const py::list& calls, const py::list& indices,
                            const py::list& grads, py::handle result) {
  Borrowed memory;
  const Uses uses = UsesOf(calls, indices);
  const std::span<float> sums = memory.WritableFloats(result);
  std::vector<StridedRows> given;
  std::vector<std::span<float>> unwritten(members().size());
  for (const Use& use : uses.all) {
    const size_t dim = use.ids.dim;
    if (sums.size() != uses.sum_rows * dim) {
      throw py::value_error("the result has the wrong size");
    }
    use.call->CheckWinners(dim);
    given.push_back(GradientsOf(use.ids, grads[given.size()], memory));
    unwritten[use.member] = sums.subspan(
        use.first_sum * dim, planned()[use.member].keys.size() * dim);
  }
  const py::gil_scoped_release released;
  for (size_t i = 0; i < given.size(); ++i) {
    const Use& use = uses.all[i];
    // Only now, so that the table's sums stay in the cache.
    std::ranges::fill(std::exchange(unwritten[use.member], {}), 0.0F);
    AddStrided(use.ids, given[i], use.call->winners.data(),
               sums.data() + use.first_sum * use.ids.dim);
  }
}

void CpuBatch::FindWeightGradients(const py::list& calls,
                                   const py::list& indices, py::handle rows,
                                   const py::list& grads,
                                   const py::list& results) {
  Borrowed memory;
  const std::vector<Use> uses = UsesOf(calls, indices).all;
  const float* values = RowsOf(rows, memory);
  for (size_t i = 0; i < uses.size(); ++i) {
    const Use& use = uses[i];
    const StridedRows own = GradientsOf(use.ids, grads[i], memory);
    const std::span<float> out = memory.WritableFloats(results[i]);
    if (out.size() != use.call->weights.size()) {
      throw py::value_error("a result has the wrong size");
    }
    if (out.empty()) continue;
    const py::gil_scoped_release released;
    std::ranges::fill(out, 0.0F);
    client::FindWeightGradients(use.ids, values + use.first_float,
                                {own.values, own.stride}, out.data());
  }
}

void BindCpuBatch(py::module_& module) {
  py::class_<CpuBatch, BatchKeys>(module, "CpuBatch")
      .def(py::init<ClusterHandle*, const py::list&, const py::list&,
                    py::object, bool, uint32_t>())
      .def("serve", &CpuBatch::Serve)
      .def("pool", &CpuBatch::Pool)
      .def("pool_columns", &CpuBatch::PoolColumns)
      .def("find_maxima", &CpuBatch::FindMaxima)
      .def("sum_gradients", &CpuBatch::SumGradients)
      .def("find_weight_gradients", &CpuBatch::FindWeightGradients)
      .def("pool_arguments", &CpuBatch::PoolArguments)
      .def("sum_arguments", &CpuBatch::SumArguments);
}

}  // namespace paramo::python
