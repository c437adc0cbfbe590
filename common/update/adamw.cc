// AdamW: Loshchilov and Hutter 2019, Alg. 2: Adam whose weight decay is not
// part of the gradient. Two deviations: t counts per row, as in adam.cc, and
// only rows that a push touches decay, at their pushes. A row of a sparse table
// that nobody uses keeps its value; a row used in every k-th step decays k
// times slower than one used in each.
//   w' = (1 - lr weight_decay) w
//        - lr / (1 - beta1^t) m' / (sqrt(v' / (1 - beta2^t)) + eps)
#include "common/update/adam_kernel.h"
#include "common/update/registry.h"

namespace paramo {

std::unique_ptr<Rule> MakeAdamwRule(const RuleInfo& info,
                                    const RuleParamValues& values) {
  const AdamKernel adamw{.lr = values.at("lr"),
                         .beta1 = values.at("beta1"),
                         .beta2 = values.at("beta2"),
                         .eps = values.at("eps"),
                         .decay = values.at("weight_decay")};
  return std::make_unique<ElementwiseRule<AdamKernel>>(info, adamw);
}

}  // namespace paramo
