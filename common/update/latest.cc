// Replaces a row with the pushed one (common/base/latest_rule.h).
//   w' = g
#include "common/base/latest_rule.h"
#include "common/update/elementwise_rule.h"
#include "common/update/registry.h"

namespace paramo {
namespace {

struct Latest {
  static constexpr uint32_t kSlots = 0;
  static constexpr bool kCountsSteps = false;

  struct Step {
    static void Scalar(float grad, float* state) { state[0] = grad; }

    template <class D, class V>
    static void Vector(D /*d*/, V grad, V* state) {
      state[0] = grad;
    }
  };

  static Step AtStep(uint32_t /*step*/, double /*lr_scale*/) { return {}; }
};

}  // namespace

std::unique_ptr<Rule> MakeLatestRule() {
  return std::make_unique<ElementwiseRule<Latest>>(
      RuleInfo{
          .name = kLatestRule, .help = "w' = g", .slots = {}, .params = {}},
      Latest{});
}

}  // namespace paramo
