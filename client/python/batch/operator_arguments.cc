// The arguments with which PyTorch's `embedding_bag` pools the calls of a
// CpuBatch on another device, and sums their gradients.
#include <algorithm>
#include <cstdint>
#include <numeric>
#include <vector>

#include "client/python/batch/cpu_batch.h"
#include "client/python/buffer.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

// Calls visit(bag, index, scale) for each id, except for `padding`.
template <typename Visit>
void ForEachTerm(const HostCall& call, const client::PooledIds& ids,
                 uint32_t padding, Visit visit) {
  for (size_t bag = 0; bag < call.outputs; ++bag) {
    const size_t begin = call.Start(bag);
    const auto rows = ids.inverse.subspan(begin, call.Start(bag + 1) - begin);
    float scale = 1;
    if (call.mode == Bags::Mode::kMean) {
      const size_t count = rows.size() - std::ranges::count(rows, padding);
      scale /= static_cast<float>(std::max<size_t>(count, 1));
    }
    for (size_t at = begin; at < begin + rows.size(); ++at) {
      if (ids.inverse[at] == padding) continue;
      visit(bag, at, call.weights.empty() ? scale : call.weights[at]);
    }
  }
}

}  // namespace

py::tuple CpuBatch::PoolArguments(const py::list& calls,
                                  const py::list& indices, bool keeps_padding) {
  const std::vector<Use> uses = UsesOf(calls, indices).all;
  size_t first_float = planned().back().first_float;
  size_t end_float = 0;
  size_t count = 0;
  size_t bags = 0;
  for (const Use& use : uses) {
    first_float = std::min(first_float, use.first_float);
    end_float = std::max(end_float, planned()[use.member + 1].first_float);
    count += use.call->used;
    bags += use.call->outputs;
  }
  std::vector<int64_t> rows;
  std::vector<int64_t> offsets(bags + 1);
  std::vector<float> weights;
  std::vector<int64_t> places;
  rows.reserve(count);
  int64_t* sizes = offsets.data() + 1;
  size_t first_id = 0;
  for (const Use& use : uses) {
    const HostCall& call = *use.call;
    const size_t first_row = (use.first_float - first_float) / use.ids.dim;
    const uint32_t padding = keeps_padding ? client::kNoIndex : use.ids.padding;
    ForEachTerm(call, use.ids, padding, [&](size_t bag, size_t at, float) {
      rows.push_back(static_cast<int64_t>(first_row + use.ids.inverse[at]));
      ++sizes[bag];
      if (call.weights.empty()) return;
      weights.push_back(call.weights[at]);
      places.push_back(static_cast<int64_t>(first_id + at));
    });
    sizes += call.outputs;
    first_id += call.ids.size();
  }
  std::partial_sum(offsets.begin(), offsets.end(), offsets.begin());
  return py::make_tuple(first_float, end_float, BytesOf<int64_t>(rows),
                        BytesOf<int64_t>(offsets), BytesOf<int64_t>(places),
                        BytesOf<float>(weights));
}

py::tuple CpuBatch::SumArguments(const py::list& calls,
                                 const py::list& indices) {
  const Uses uses = UsesOf(calls, indices);
  const auto for_each_term = [&uses](auto visit) {
    size_t first_bag = 0;
    for (const Use& use : uses.all) {
      if (use.call->mode != Bags::Mode::kMax) {
        ForEachTerm(*use.call, use.ids, use.ids.padding,
                    [&](size_t bag, size_t at, float scale) {
                      visit(use.first_sum + use.ids.inverse[at],
                            first_bag + bag, scale);
                    });
      }
      first_bag += use.call->outputs;
    }
  };
  // A counting sort, which keeps the order of each row's terms.
  std::vector<int64_t> offsets(uses.sum_rows + 1);
  for_each_term([&](size_t row, size_t, float) { ++offsets[row + 1]; });
  std::partial_sum(offsets.begin(), offsets.end(), offsets.begin());
  std::vector<int64_t> next = offsets;
  std::vector<int64_t> bags(offsets.back());
  std::vector<float> scales(offsets.back());
  for_each_term([&](size_t row, size_t bag, float scale) {
    bags[next[row]] = static_cast<int64_t>(bag);
    scales[next[row]++] = scale;
  });

  std::vector<int64_t> sources;
  std::vector<int64_t> targets;
  size_t first = 0;
  for (const Use& use : uses.all) {
    const size_t dim = use.ids.dim;
    use.call->CheckWinners(dim);
    const std::vector<uint32_t>& winners = use.call->winners;
    for (size_t i = 0; i < winners.size(); ++i) {
      if (winners[i] == client::kNoIndex) continue;
      const size_t row = use.first_sum + use.ids.inverse[winners[i]];
      sources.push_back(static_cast<int64_t>(first + i));
      targets.push_back(static_cast<int64_t>(row * dim + i % dim));
    }
    first += use.call->outputs * dim;
  }
  return py::make_tuple(BytesOf<int64_t>(bags), BytesOf<int64_t>(offsets),
                        BytesOf<int64_t>(sources), BytesOf<int64_t>(targets),
                        BytesOf<float>(scales));
}

}  // namespace paramo::python
