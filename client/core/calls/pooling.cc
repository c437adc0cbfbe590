// KeyPlan: pooling rows into bags, and summing the bags' gradients by key.
#include <algorithm>
#include <string>
#include <vector>

#include "absl/strings/str_cat.h"
#include "client/core/calls/planned_keys.h"
#include "common/mem/prefetch.h"
#include "paramo/key_plan.h"

namespace paramo {
namespace {

using Mode = Bags::Mode;

constexpr uint32_t kNoKey = ~uint32_t{0};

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

// The bags of one lookup over the rows of its distinct keys.
class Pooler {
 public:
  Pooler(const client::PlannedKeys& plan, const Bags& bags,
         std::span<const float> rows)
      : plan_(plan),
        bags_(bags),
        rows_(rows),
        dim_(plan.handle->info.spec.dim) {
    if (!bags.padding.has_value()) return;
    const auto found = std::ranges::find(plan.keys, *bags.padding);
    if (found == plan.keys.end()) return;
    padding_ = static_cast<uint32_t>(found - plan.keys.begin());
  }

  size_t dim() const { return dim_; }
  size_t outputs() const {
    return bags_.mode == Mode::kRows ? plan_.inverse.size()
                                     : bags_.offsets.size() - 1;
  }

  // Empty if the bags and the rows fit the plan.
  std::string Problem() const {
    const size_t n = plan_.inverse.size();
    if (rows_.size() != plan_.keys.size() * dim_) {
      return absl::StrCat("rows has ", rows_.size(), " floats; ",
                          plan_.keys.size(), " distinct keys of dim ", dim_,
                          " need ", plan_.keys.size() * dim_);
    }
    if (!bags_.weights.empty() &&
        (bags_.mode != Mode::kSum || bags_.weights.size() != n)) {
      return absl::StrCat("weights need the mode sum and one for each of the ",
                          n, " keys; there are ", bags_.weights.size());
    }
    const std::span<const int64_t> offsets = bags_.offsets;
    if (bags_.mode != Mode::kRows &&
        (offsets.empty() || offsets.front() < 0 ||
         offsets.back() > static_cast<int64_t>(n) ||
         !std::ranges::is_sorted(offsets))) {
      return absl::StrCat("offsets must ascend from 0 to at most ", n,
                          ", the number of keys");
    }
    return {};
  }

  void Forward(size_t bag, float* out) const {
    if (bags_.mode == Mode::kRows) {
      PrefetchAfter(bag, rows_.data());
      return SetScaled(Row(plan_.inverse[bag]), 1, dim_, out);
    }
    size_t count = 0;
    ForEachKey(bag, [&](size_t position, uint32_t key) {
      PrefetchAfter(position, rows_.data());
      const float* row = Row(key);
      if (count == 0) {
        SetScaled(row, WeightAt(position), dim_, out);
      } else if (bags_.mode != Mode::kMax) {
        AddScaled(row, WeightAt(position), dim_, out);
      } else {
        for (size_t i = 0; i < dim_; ++i) out[i] = std::max(out[i], row[i]);
      }
      ++count;
    });
    if (count == 0) std::fill_n(out, dim_, 0.0F);
    if (bags_.mode != Mode::kMean || count < 2) return;
    for (size_t i = 0; i < dim_; ++i) out[i] /= static_cast<float>(count);
  }

  void Backward(size_t bag, const float* grad, float* row_grads) const {
    if (bags_.mode == Mode::kRows) {
      PrefetchAfter(bag, row_grads);
      const uint32_t key = plan_.inverse[bag];
      if (key != padding_) AddScaled(grad, 1, dim_, row_grads + key * dim_);
      return;
    }
    if (bags_.mode == Mode::kMax) return BackwardOfMax(bag, grad, row_grads);
    float scale = 1;
    if (bags_.mode == Mode::kMean) {
      size_t count = 0;
      ForEachKey(bag, [&](size_t, uint32_t) { ++count; });
      scale /= static_cast<float>(std::max<size_t>(count, 1));
    }
    ForEachKey(bag, [&](size_t position, uint32_t key) {
      PrefetchAfter(position, row_grads);
      AddScaled(grad, scale * WeightAt(position), dim_, row_grads + key * dim_);
    });
  }

  void BackwardOfWeights(size_t bag, const float* grad,
                         float* weight_grads) const {
    ForEachKey(bag, [&](size_t position, uint32_t key) {
      float sum = 0;
      for (size_t i = 0; i < dim_; ++i) sum += grad[i] * Row(key)[i];
      weight_grads[position] = sum;
    });
  }

 private:
  const float* Row(uint32_t key) const { return rows_.data() + key * dim_; }
  float WeightAt(size_t position) const {
    return bags_.weights.empty() ? 1 : bags_.weights[position];
  }

  // `matrix` has a row for each distinct key.
  [[gnu::always_inline]] void PrefetchAfter(size_t position,
                                            const float* matrix) const {
    if (position + kKeysAhead >= plan_.inverse.size()) return;
    const uint32_t key = plan_.inverse[position + kKeysAhead];
    Prefetch(matrix + key * dim_, dim_ * sizeof(float));
  }

  // Calls visit(position, distinct key) for the bag's keys except the padding.
  template <typename Visit>
  void ForEachKey(size_t bag, Visit visit) const {
    const auto end = static_cast<size_t>(bags_.offsets[bag + 1]);
    for (auto at = static_cast<size_t>(bags_.offsets[bag]); at < end; ++at) {
      if (plan_.inverse[at] != padding_) visit(at, plan_.inverse[at]);
    }
  }

  // Each element's gradient goes to the first key that has the maximum.
  void BackwardOfMax(size_t bag, const float* grad, float* row_grads) const {
    for (size_t i = 0; i < dim_; ++i) {
      uint32_t best = kNoKey;
      ForEachKey(bag, [&](size_t, uint32_t key) {
        if (best == kNoKey || Row(key)[i] > Row(best)[i]) best = key;
      });
      if (best != kNoKey) row_grads[best * dim_ + i] += grad[i];
    }
  }

  const client::PlannedKeys& plan_;
  const Bags& bags_;
  const std::span<const float> rows_;
  const size_t dim_;
  uint32_t padding_ = kNoKey;
};

Status BadPooling(const client::PlannedKeys& plan, std::string message) {
  ErrorDetails details;
  details.message = std::move(message);
  details.action = "pool rows of table " + plan.handle->info.spec.name;
  details.table = plan.handle->info.spec.name;
  details.hint = "check the offsets and the shapes";
  return {Code::kInvalidArgument, std::move(details)};
}

}  // namespace

inline namespace sdk {

Status KeyPlan::Pool(const Bags& bags, std::span<const float> rows,
                     std::span<float> out, size_t stride) const {
  const Pooler pooler(*planned_, bags, rows);
  stride = std::max(stride, pooler.dim());
  const size_t outputs = pooler.outputs();
  const size_t floats =
      outputs == 0 ? 0 : (outputs - 1) * stride + pooler.dim();
  std::string problem = pooler.Problem();
  if (problem.empty() && out.size() != floats) {
    problem =
        absl::StrCat("out has ", out.size(), " floats; expected ", floats);
  }
  if (!problem.empty()) return BadPooling(*planned_, std::move(problem));
  for (size_t bag = 0; bag < outputs; ++bag) {
    float* to = out.data() + bag * stride;
    if (bag + kBagsAhead < outputs) {
      Prefetch(to + kBagsAhead * stride, pooler.dim() * sizeof(float));
    }
    pooler.Forward(bag, to);
  }
  return {};
}

Status KeyPlan::SumGradients(const Bags& bags, std::span<const float> rows,
                             const OutputGradients& grads,
                             std::span<float> row_grads,
                             std::span<float> weight_grads) const {
  const Pooler pooler(*planned_, bags, rows);
  const size_t stride = grads.stride == 0 ? pooler.dim() : grads.stride;
  std::string problem = pooler.Problem();
  if (problem.empty() &&
      (row_grads.size() != rows.size() ||
       (!weight_grads.empty() && weight_grads.size() != bags.weights.size()) ||
       (pooler.outputs() > 0 &&
        grads.values.size() <
            (pooler.outputs() - 1) * stride + pooler.dim()))) {
    problem =
        "the gradients must have the shapes of the outputs, the rows and "
        "the weights";
  }
  if (!problem.empty()) return BadPooling(*planned_, std::move(problem));
  std::ranges::fill(row_grads, 0.0F);
  std::ranges::fill(weight_grads, 0.0F);
  for (size_t bag = 0; bag < pooler.outputs(); ++bag) {
    const float* grad = grads.values.data() + bag * stride;
    if (bag + kBagsAhead < pooler.outputs()) {
      Prefetch(grad + kBagsAhead * stride, pooler.dim() * sizeof(float));
    }
    pooler.Backward(bag, grad, row_grads.data());
    if (weight_grads.empty()) continue;
    pooler.BackwardOfWeights(bag, grad, weight_grads.data());
  }
  return {};
}

}  // namespace sdk
}  // namespace paramo
