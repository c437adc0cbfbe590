// Adam: Kingma and Ba 2015, Alg. 1, with t counted per row: a sparse row's
// bias correction depends on its own updates, not on the job's clock.
//   m' = beta1 m + (1 - beta1) g
//   v' = beta2 v + (1 - beta2) g^2
//   w' = w - lr / (1 - beta1^t) m' / (sqrt(v' / (1 - beta2^t)) + eps)
#include "common/update/adam_kernel.h"
#include "common/update/registry.h"

namespace paramo {

std::unique_ptr<Rule> MakeAdamRule(const RuleInfo& info,
                                   const RuleParamValues& values) {
  const AdamKernel adam{.lr = values.at("lr"),
                        .beta1 = values.at("beta1"),
                        .beta2 = values.at("beta2"),
                        .eps = values.at("eps"),
                        .decay = 0};
  return std::make_unique<ElementwiseRule<AdamKernel>>(
      info, adam, values.at("weight_decay"));
}

}  // namespace paramo
