// Partial row-wise Adam: FBGEMM's PARTIAL_ROWWISE_ADAM. It is AdamW with one
// mean square for the whole row, and so has half the state. FBGEMM's t is the
// step of the job; here t counts per row, as in adam.cc.
//   m' = beta1 m + (1 - beta1) g
//   v' = beta2 v + (1 - beta2) (sum of g^2) / dim
//   w' = (1 - lr weight_decay) w
//        - lr / (1 - beta1^t) m' / (sqrt(v' / (1 - beta2^t)) + eps)
#include "common/update/adam_kernel.h"
#include "common/update/registry.h"

namespace paramo {
namespace {

struct PartialRowwiseAdam {
  static constexpr uint32_t kSlots = 1;     // m
  static constexpr uint32_t kRowSlots = 1;  // v
  static constexpr bool kCountsSteps = true;

  struct Step {
    AdamKernel::Step adam;
    float inverse;  // 1 / (sqrt(v' / (1 - beta2^t)) + eps)

    void Scalar(float grad, float* state) const {
      state[1] = std::fma(adam.beta1, state[1], adam.rest1 * grad);
      state[0] = std::fma(-adam.rate, state[1] * inverse, adam.keep * state[0]);
    }

    template <class D, class V>
    void Vector(D d, V grad, V* state) const {
      const V added = hn::Mul(hn::Set(d, adam.rest1), grad);
      state[1] = hn::MulAdd(hn::Set(d, adam.beta1), state[1], added);
      const V direction = hn::Mul(state[1], hn::Set(d, inverse));
      const V kept = hn::Mul(hn::Set(d, adam.keep), state[0]);
      state[0] = hn::NegMulAdd(hn::Set(d, adam.rate), direction, kept);
    }
  };

  AdamKernel adam;

  Step AtStep(uint32_t t, double lr_scale) const {
    return {.adam = adam.AtStep(t, lr_scale), .inverse = 0};
  }

  static Step AtRow(Step step, double sum_of_squares, uint32_t dim,
                    float* row_slots) {
    const AdamKernel::Step& constants = step.adam;
    const float added =
        constants.rest2 * static_cast<float>(sum_of_squares / dim);
    row_slots[0] = std::fma(constants.beta2, row_slots[0], added);
    step.inverse =
        1 / (std::sqrt(row_slots[0] * constants.scale) + constants.eps);
    return step;
  }
};

}  // namespace

std::unique_ptr<Rule> MakePartialRowwiseAdamRule(
    const RuleInfo& info, const RuleParamValues& values) {
  const PartialRowwiseAdam rule{{.lr = values.at("lr"),
                                 .beta1 = values.at("beta1"),
                                 .beta2 = values.at("beta2"),
                                 .eps = values.at("eps"),
                                 .decay = values.at("weight_decay")}};
  return std::make_unique<ElementwiseRule<PartialRowwiseAdam>>(info, rule);
}

}  // namespace paramo
