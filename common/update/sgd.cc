// Stochastic gradient descent.
//   w' = w - lr g
#include "common/update/elementwise_rule.h"
#include "common/update/registry.h"

namespace paramo {
namespace {

struct Sgd {
  static constexpr uint32_t kSlots = 0;
  static constexpr bool kCountsSteps = false;

  struct Step {
    float lr;

    void Scalar(float grad, float* state) const {
      state[0] = std::fma(-lr, grad, state[0]);
    }

    template <class D, class V>
    void Vector(D d, V grad, V* state) const {
      state[0] = hn::NegMulAdd(hn::Set(d, lr), grad, state[0]);
    }
  };

  double lr;

  Step AtStep(uint32_t, double lr_scale) const {
    return {.lr = static_cast<float>(lr * lr_scale)};
  }
};

}  // namespace

std::unique_ptr<Rule> MakeSgdRule(const RuleInfo& info,
                                  const RuleParamValues& values) {
  return std::make_unique<ElementwiseRule<Sgd>>(
      info, Sgd{.lr = values.at("lr")}, values.at("weight_decay"));
}

}  // namespace paramo
