// Also implements the pooling methods of KeyPlan.
#include "client/core/calls/pooling.h"

#include <algorithm>
#include <string>
#include <vector>

#include "absl/strings/str_cat.h"
#include "client/core/calls/planned_keys.h"
#include "common/mem/prefetch.h"
#include "paramo/key_plan.h"

namespace paramo {
namespace client {
namespace {

using Mode = Bags::Mode;

// The outputs of one table and their gradients are usually columns of a wider
// matrix, so each is a cache miss.
constexpr size_t kBagsAhead = 16;

// The rows of a large batch do not fit into the cache.
constexpr size_t kKeysAhead = 16;

// Rows are short, so a call of memcpy would cost more than the copy.
constexpr size_t kLanes = 8;
typedef float Lanes
    __attribute__((vector_size(4 * kLanes), aligned(4), may_alias));

[[gnu::always_inline]] inline void SetScaled(const float* from, float scale,
                                             size_t dim, float* to) {
  size_t i = 0;
  for (; i + kLanes <= dim; i += kLanes) {
    *reinterpret_cast<Lanes*>(to + i) =
        scale * *reinterpret_cast<const Lanes*>(from + i);
  }
  for (; i < dim; ++i) to[i] = scale * from[i];
}

[[gnu::always_inline]] inline void AddScaled(const float* from, float scale,
                                             size_t dim, float* to) {
  size_t i = 0;
  for (; i + kLanes <= dim; i += kLanes) {
    *reinterpret_cast<Lanes*>(to + i) +=
        scale * *reinterpret_cast<const Lanes*>(from + i);
  }
  for (; i < dim; ++i) to[i] += scale * from[i];
}

float WeightAt(const PooledIds& ids, size_t position) {
  return ids.bags.weights.empty() ? 1 : ids.bags.weights[position];
}

// `matrix` has a row for each distinct key.
[[gnu::always_inline]] inline void PrefetchAfter(const PooledIds& ids,
                                                 size_t position,
                                                 const float* matrix) {
  if (position + kKeysAhead >= ids.inverse.size()) return;
  const uint32_t row = ids.inverse[position + kKeysAhead];
  Prefetch(matrix + row * ids.dim, ids.dim * sizeof(float));
}

// Calls visit(position, row) for the bag's ids except the padding.
template <typename Visit>
void ForEachId(const PooledIds& ids, size_t bag, Visit visit) {
  const auto end = static_cast<size_t>(ids.bags.offsets[bag + 1]);
  for (auto at = static_cast<size_t>(ids.bags.offsets[bag]); at < end; ++at) {
    if (ids.inverse[at] != ids.padding) visit(at, ids.inverse[at]);
  }
}

void PoolBag(const PooledIds& ids, size_t bag, const float* rows, float* out) {
  const size_t dim = ids.dim;
  const Mode mode = ids.bags.mode;
  if (mode == Mode::kRows) {
    PrefetchAfter(ids, bag, rows);
    return SetScaled(rows + ids.inverse[bag] * dim, 1, dim, out);
  }
  size_t count = 0;
  ForEachId(ids, bag, [&](size_t position, uint32_t index) {
    PrefetchAfter(ids, position, rows);
    const float* row = rows + index * dim;
    if (count == 0) {
      SetScaled(row, WeightAt(ids, position), dim, out);
    } else if (mode != Mode::kMax) {
      AddScaled(row, WeightAt(ids, position), dim, out);
    } else {
      for (size_t i = 0; i < dim; ++i) out[i] = std::max(out[i], row[i]);
    }
    ++count;
  });
  if (count == 0) std::fill_n(out, dim, 0.0F);
  if (mode != Mode::kMean || count < 2) return;
  for (size_t i = 0; i < dim; ++i) out[i] /= static_cast<float>(count);
}

void AddBag(const PooledIds& ids, size_t bag, const float* grad,
            const uint32_t* winners, float* sums) {
  const size_t dim = ids.dim;
  if (ids.bags.mode == Mode::kRows) {
    PrefetchAfter(ids, bag, sums);
    const uint32_t row = ids.inverse[bag];
    if (row != ids.padding) AddScaled(grad, 1, dim, sums + row * dim);
    return;
  }
  if (ids.bags.mode == Mode::kMax) {
    for (size_t i = 0; i < dim; ++i) {
      const uint32_t winner = winners[bag * dim + i];
      if (winner != kNoIndex) sums[ids.inverse[winner] * dim + i] += grad[i];
    }
    return;
  }
  float scale = 1;
  if (ids.bags.mode == Mode::kMean) {
    size_t count = 0;
    ForEachId(ids, bag, [&](size_t, uint32_t) { ++count; });
    scale /= static_cast<float>(std::max<size_t>(count, 1));
  }
  ForEachId(ids, bag, [&](size_t position, uint32_t row) {
    PrefetchAfter(ids, position, sums);
    AddScaled(grad, scale * WeightAt(ids, position), dim, sums + row * dim);
  });
}

PooledIds IdsOf(const PlannedKeys& plan, const Bags& bags) {
  PooledIds ids = {plan.inverse, plan.handle->info.spec.dim, bags};
  if (!bags.padding.has_value()) return ids;
  const auto found = std::ranges::find(plan.keys, *bags.padding);
  if (found != plan.keys.end()) {
    ids.padding = static_cast<uint32_t>(found - plan.keys.begin());
  }
  return ids;
}

// Empty if the bags and the rows fit the plan.
std::string FindProblem(const PlannedKeys& plan, const Bags& bags,
                        std::span<const float> rows) {
  const size_t n = plan.inverse.size();
  const size_t dim = plan.handle->info.spec.dim;
  if (rows.size() != plan.keys.size() * dim) {
    return absl::StrCat("rows has ", rows.size(), " floats; ", plan.keys.size(),
                        " distinct keys of dim ", dim, " need ",
                        plan.keys.size() * dim);
  }
  if (!bags.weights.empty() &&
      (bags.mode != Mode::kSum || bags.weights.size() != n)) {
    return absl::StrCat("weights need the mode sum and one for each of the ", n,
                        " keys; there are ", bags.weights.size());
  }
  const std::span<const int64_t> offsets = bags.offsets;
  if (bags.mode != Mode::kRows && (offsets.empty() || offsets.front() < 0 ||
                                   offsets.back() > static_cast<int64_t>(n) ||
                                   !std::ranges::is_sorted(offsets))) {
    return absl::StrCat("offsets must ascend from 0 to at most ", n,
                        ", the number of keys");
  }
  return {};
}

Status BadPooling(const PlannedKeys& plan, std::string message) {
  ErrorDetails details;
  details.message = std::move(message);
  details.action = "pool rows of table " + plan.handle->info.spec.name;
  details.table = plan.handle->info.spec.name;
  details.hint = "check the offsets and the shapes";
  return {Code::kInvalidArgument, std::move(details)};
}

}  // namespace

void PoolRows(const PooledIds& ids, const float* rows, float* out,
              size_t stride) {
  const size_t outputs = ids.outputs();
  for (size_t bag = 0; bag < outputs; ++bag) {
    float* to = out + bag * stride;
    if (bag + kBagsAhead < outputs) {
      Prefetch(to + kBagsAhead * stride, ids.dim * sizeof(float));
    }
    PoolBag(ids, bag, rows, to);
  }
}

void FindMaxima(const PooledIds& ids, const float* rows, uint32_t* winners) {
  const size_t dim = ids.dim;
  std::fill_n(winners, ids.outputs() * dim, kNoIndex);
  for (size_t bag = 0; bag < ids.outputs(); ++bag) {
    uint32_t* best = winners + bag * dim;
    ForEachId(ids, bag, [&](size_t position, uint32_t row) {
      for (size_t i = 0; i < dim; ++i) {
        if (best[i] == kNoIndex ||
            rows[row * dim + i] > rows[ids.inverse[best[i]] * dim + i]) {
          best[i] = static_cast<uint32_t>(position);
        }
      }
    });
  }
}

void AddGradients(const PooledIds& ids, const OutputGradients& grads,
                  const uint32_t* winners, float* sums) {
  const size_t outputs = ids.outputs();
  for (size_t bag = 0; bag < outputs; ++bag) {
    const float* grad = grads.values.data() + bag * grads.stride;
    if (bag + kBagsAhead < outputs) {
      Prefetch(grad + kBagsAhead * grads.stride, ids.dim * sizeof(float));
    }
    AddBag(ids, bag, grad, winners, sums);
  }
}

void FindWeightGradients(const PooledIds& ids, const float* rows,
                         const OutputGradients& grads, float* weight_grads) {
  for (size_t bag = 0; bag < ids.outputs(); ++bag) {
    const float* grad = grads.values.data() + bag * grads.stride;
    ForEachId(ids, bag, [&](size_t position, uint32_t row) {
      float sum = 0;
      for (size_t i = 0; i < ids.dim; ++i) {
        sum += grad[i] * rows[row * ids.dim + i];
      }
      weight_grads[position] = sum;
    });
  }
}

}  // namespace client

inline namespace sdk {

Status KeyPlan::Pool(const Bags& bags, std::span<const float> rows,
                     std::span<float> out, size_t stride) const {
  const client::PooledIds ids = client::IdsOf(*planned_, bags);
  stride = std::max(stride, ids.dim);
  const size_t outputs = ids.outputs();
  const size_t floats = outputs == 0 ? 0 : (outputs - 1) * stride + ids.dim;
  std::string problem = client::FindProblem(*planned_, bags, rows);
  if (problem.empty() && out.size() != floats) {
    problem =
        absl::StrCat("out has ", out.size(), " floats; expected ", floats);
  }
  if (!problem.empty()) {
    return client::BadPooling(*planned_, std::move(problem));
  }
  client::PoolRows(ids, rows.data(), out.data(), stride);
  return {};
}

Status KeyPlan::SumGradients(const Bags& bags, std::span<const float> rows,
                             const OutputGradients& grads,
                             std::span<float> row_grads,
                             std::span<float> weight_grads) const {
  const client::PooledIds ids = client::IdsOf(*planned_, bags);
  const size_t stride = grads.stride == 0 ? ids.dim : grads.stride;
  std::string problem = client::FindProblem(*planned_, bags, rows);
  if (problem.empty() &&
      (row_grads.size() != rows.size() ||
       (!weight_grads.empty() && weight_grads.size() != bags.weights.size()) ||
       (ids.outputs() > 0 &&
        grads.values.size() < (ids.outputs() - 1) * stride + ids.dim))) {
    problem =
        "the gradients must have the shapes of the outputs, the rows and "
        "the weights";
  }
  if (!problem.empty()) {
    return client::BadPooling(*planned_, std::move(problem));
  }
  std::vector<uint32_t> winners;
  if (bags.mode == Bags::Mode::kMax) {
    winners.resize(ids.outputs() * ids.dim);
    client::FindMaxima(ids, rows.data(), winners.data());
  }
  const OutputGradients strided = {grads.values, stride};
  std::ranges::fill(row_grads, 0.0F);
  client::AddGradients(ids, strided, winners.data(), row_grads.data());
  if (weight_grads.empty()) return {};
  std::ranges::fill(weight_grads, 0.0F);
  client::FindWeightGradients(ids, rows.data(), strided, weight_grads.data());
  return {};
}

}  // namespace sdk
}  // namespace paramo
