#include "worker/model/taper.h"

#include <algorithm>
#include <cstdint>

#include "common/model/feature_model.h"

namespace paramo {
namespace {

// The taper takes an epoch, but at most as many examples as fix a click rate of
// 1 % within 2 %: 1 / sqrt(0.01 x 2^18).
constexpr double kTaperExamplesMax = 1 << 18;

}  // namespace

float Taper::ComputeFactor(const Batch& batch) {
  const BatchPlan& plan = lanes_.plan();
  const uint64_t step = lanes_.StepOf(BatchId::Of(batch));
  lanes_.At(step);  // keeps the next search short
  const auto round = static_cast<double>(plan.batch_examples * workers_);
  const double steps = static_cast<double>(plan.batches_per_epoch()) /
                       static_cast<double>(workers_);
  const double left = steps * static_cast<double>(batch.epoch + 1) -
                      (static_cast<double>(step) + 0.5);
  const double length = std::min(steps, kTaperExamplesMax / round);
  return static_cast<float>(std::clamp(left / length, 0.0, 1.0));
}

void Taper::Apply(float factor, const std::vector<SparseTable>& tables,
                  const Batch& batch, const SparseStep& step,
                  MutableRows gradients) const {
  const auto factor_of = [&](size_t uses) {
    // A gradient keeps the weight of one of the round's uses. The first use
    // says nothing of the other workers' batches.
    const auto global = static_cast<float>(1 + (uses - 1) * workers_);
    return std::max(factor, 1 / global);
  };
  std::vector<uint32_t> uses(step.parts[kWeightTable].keys.size());
  for (const uint32_t term : step.terms) ++uses[term];
  for (size_t t = 0; t < tables.size(); ++t) {
    // A dense table is one row that all examples use. Joined rows leave the
    // embeddings empty.
    const size_t rows = tables[t].dense ? 1 : uses.size();
    for (size_t row = 0; row < rows; ++row) {
      const size_t width = gradients[t].size() / rows;
      const float own = factor_of(tables[t].dense ? batch.size : uses[row]);
      for (float& x : gradients[t].subspan(row * width, width)) x *= own;
    }
  }
}

}  // namespace paramo
