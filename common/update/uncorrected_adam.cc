// Adam without bias correction, for a client that puts the correction into the
// rate of each push (Kingma and Ba 2015, end of section 2). That is how
// PyTorch's SparseAdam works, whose t counts the steps of the whole table.
//   m' = beta1 m + (1 - beta1) g
//   v' = beta2 v + (1 - beta2) g^2
//   w' = w - lr m' / (sqrt(v') + eps)
#include "common/update/adam_kernel.h"
#include "common/update/registry.h"

namespace paramo {
namespace {

struct UncorrectedAdam {
  static constexpr uint32_t kSlots = AdamKernel::kSlots;
  static constexpr bool kCountsSteps = false;
  using Step = AdamKernel::Step;

  AdamKernel adam;

  Step AtStep(uint32_t /*t*/, double lr_scale) const {
    Step step = adam.AtStep(1, lr_scale);
    step.rate = static_cast<float>(adam.lr * lr_scale);
    step.scale = 1;
    return step;
  }
};

}  // namespace

std::unique_ptr<Rule> MakeUncorrectedAdamRule(const RuleInfo& info,
                                              const RuleParamValues& values) {
  const UncorrectedAdam rule{{.lr = values.at("lr"),
                              .beta1 = values.at("beta1"),
                              .beta2 = values.at("beta2"),
                              .eps = values.at("eps"),
                              .decay = 0}};
  return std::make_unique<ElementwiseRule<UncorrectedAdam>>(
      info, rule, values.at("weight_decay"));
}

}  // namespace paramo
