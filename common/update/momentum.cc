// Momentum (heavy ball): Polyak 1964, in the form of Sutskever, Martens, Dahl,
// Hinton 2013 with lr outside the velocity, so that lr can be altered at any
// time.
//   v' = momentum v + g
//   w' = w - lr v'
#include "common/update/elementwise_rule.h"
#include "common/update/registry.h"

namespace paramo {
namespace {

struct Momentum {
  static constexpr uint32_t kSlots = 1;  // v, the velocity
  static constexpr bool kCountsSteps = false;

  struct Step {
    float lr;
    float momentum;

    void Scalar(float grad, float* state) const {
      state[1] = std::fma(momentum, state[1], grad);
      state[0] = std::fma(-lr, state[1], state[0]);
    }

    template <class D, class V>
    void Vector(D d, V grad, V* state) const {
      state[1] = hn::MulAdd(hn::Set(d, momentum), state[1], grad);
      state[0] = hn::NegMulAdd(hn::Set(d, lr), state[1], state[0]);
    }
  };

  double lr;
  double momentum;

  Step AtStep(uint32_t, double lr_scale) const {
    return {.lr = static_cast<float>(lr * lr_scale),
            .momentum = static_cast<float>(momentum)};
  }
};

}  // namespace

std::unique_ptr<Rule> MakeMomentumRule(const RuleInfo& info,
                                       const RuleParamValues& values) {
  const Momentum momentum{.lr = values.at("lr"),
                          .momentum = values.at("momentum")};
  return std::make_unique<ElementwiseRule<Momentum>>(info, momentum,
                                                     values.at("weight_decay"));
}

}  // namespace paramo
