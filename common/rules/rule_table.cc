#include "common/rules/rule_table.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"

namespace paramo {
namespace {

RuleParam NonNegative(const char* name, double default_value,
                      const char* help) {
  return {.name = name,
          .default_value = default_value,
          .min = 0,
          .max = 1e6,
          .help = help};
}

// A share of the past that is kept: 0 up to but not including 1.
RuleParam KeptShare(const char* name, double default_value, const char* help) {
  return {.name = name,
          .default_value = default_value,
          .min = 0,
          .max = 1,
          .below_max = true,
          .help = help};
}

RuleParam Optional(RuleParam param) {
  param.is_optional = true;
  return param;
}

RuleParam LearningRate(double default_value) {
  return NonNegative("lr", default_value,
                     "learning rate, per step; 0 freezes the rows' movement");
}

// Prevents 0 / 0 if a row's first gradient is 0. 1e-30 is still a normal f32.
RuleParam Epsilon(double default_value) {
  return {.name = "eps",
          .default_value = default_value,
          .min = 1e-30,
          .max = 1,
          .help = "added to the root; bounds early steps"};
}

// The coupled (L2) form of weight decay.
RuleParam WeightDecay() {
  return Optional(
      NonNegative("weight_decay", 0,
                  "times the value, added to the gradient of each step"));
}

RuleParam DecoupledDecay(double default_value) {
  return KeptShare("weight_decay", default_value,
                   "pull towards 0 at each step of a row, times lr");
}

// Replaces a sum of 0, so new, expired and reset rows need no other start.
RuleParam InitialAccumulator() {
  return {.name = "initial_accumulator_value",
          .default_value = 0,
          .min = 0,
          .max = 1e30,
          .help = "what the sum of squares starts from",
          .is_optional = true};
}

std::vector<RuleParam> AdamParams(const RuleParam& decay) {
  return {LearningRate(0.001),
          KeptShare("beta1", 0.9, "share of the mean that is kept"),
          KeptShare("beta2", 0.999, "share of the mean square that is kept"),
          Epsilon(1e-8), decay};
}

}  // namespace

const std::vector<RuleInfo>& ListRules() {
  static const auto* const kRules = new std::vector<RuleInfo>{
      {.name = "adagrad",
       .help = "a' = a + g^2; w' = w - lr g / (sqrt(a') + eps)",
       .slots = {{.name = "square_sum"}},
       .params = {LearningRate(0.01), Epsilon(1e-10), WeightDecay(),
                  InitialAccumulator()},
       .step_size = StepSize::kShrinking},
      {.name = "adam",
       .help = "m' = beta1 m + (1 - beta1) g; v' = beta2 v + (1 - beta2) g^2; "
               "w' = w - lr / (1 - beta1^t) m' / (sqrt(v' / (1 - beta2^t)) + "
               "eps); t counts the row's steps",
       .slots = {{.name = "mean"}, {.name = "mean_square"}},
       .params = AdamParams(WeightDecay()),
       .step_size = StepSize::kFixed},
      {.name = "adamw",
       .help = "m' = beta1 m + (1 - beta1) g; v' = beta2 v + (1 - beta2) g^2; "
               "w' = (1 - lr weight_decay) w - lr / (1 - beta1^t) m' / "
               "(sqrt(v' / (1 - beta2^t)) + eps); t counts the row's steps",
       .slots = {{.name = "mean"}, {.name = "mean_square"}},
       .params = AdamParams(DecoupledDecay(0.01)),
       .step_size = StepSize::kFixed,
       .decouples_decay = true},
      {.name = "ftrl",
       .help = "sigma = (sqrt(n + g^2) - sqrt(n)) / lr; n' = n + g^2; "
               "z' = z + g - sigma w; w' = 0 where |z'| <= l1, else "
               "-(z' - sign(z') l1) / ((beta + sqrt(n')) / lr + l2)",
       .slots = {{.name = "z"}, {.name = "n"}},
       .params = {{.name = "lr",
                   .default_value = 0.1,
                   .min = 1e-6,
                   .max = 1e6,
                   .help = "alpha of the paper; it is divided by, so not 0"},
                  NonNegative("beta", 1,
                              "added to the root; bounds early steps"),
                  NonNegative("l1", 0, "values of less evidence are exactly 0"),
                  NonNegative("l2", 0, "pull towards 0")},
       .step_size = StepSize::kShrinking},
      {.name = "momentum",
       .help = "v' = momentum v + g; w' = w - lr v'",
       .slots = {{.name = "velocity"}},
       .params = {LearningRate(0.01),
                  KeptShare("momentum", 0.9,
                            "share of the velocity that is kept"),
                  WeightDecay()},
       .step_size = StepSize::kProportional},
      {.name = "nesterov",
       .help = "v' = momentum v + g; w' = w - lr (g + momentum v')",
       .slots = {{.name = "velocity"}},
       .params = {LearningRate(0.01),
                  KeptShare("momentum", 0.9,
                            "share of the velocity that is kept"),
                  WeightDecay()},
       .step_size = StepSize::kProportional},
      {.name = "partial_rowwise_adam",
       .help =
           "m' = beta1 m + (1 - beta1) g; v' = beta2 v + (1 - beta2) (sum of "
           "g^2) / dim, one number per row; w' as in adamw",
       .slots = {{.name = "mean"}, {.name = "mean_square", .per_row = true}},
       .params = AdamParams(Optional(DecoupledDecay(0))),
       .step_size = StepSize::kFixed,
       .decouples_decay = true},
      {.name = "rmsprop",
       .help = "s' = rho s + (1 - rho) g^2; w' = w - lr g / (sqrt(s') + eps)",
       .slots = {{.name = "mean_square"}},
       .params = {LearningRate(0.01),
                  KeptShare("rho", 0.99,
                            "share of the mean square that is kept"),
                  Epsilon(1e-8), WeightDecay()},
       .step_size = StepSize::kFixed},
      {.name = "rowwise_adagrad",
       .help = "a' = a + (sum of g^2) / dim, one number per row; "
               "w' = w - lr g / (sqrt(a') + eps)",
       .slots = {{.name = "square_sum", .per_row = true}},
       .params = {LearningRate(0.01), Epsilon(1e-10), WeightDecay(),
                  InitialAccumulator()},
       .step_size = StepSize::kShrinking},
      {.name = "sgd",
       .help = "w' = w - lr g",
       .slots = {},
       .params = {LearningRate(0.01), WeightDecay()},
       .step_size = StepSize::kProportional},
      {.name = "uncorrected_adam",
       .help = "m' = beta1 m + (1 - beta1) g; v' = beta2 v + (1 - beta2) g^2; "
               "w' = w - lr m' / (sqrt(v') + eps)",
       .slots = {{.name = "mean"}, {.name = "mean_square"}},
       .params = AdamParams(WeightDecay()),
       .step_size = StepSize::kFixed,
       .is_sdk_only = true},
  };
  return *kRules;
}

const RuleInfo* FindRule(absl::string_view name) {
  for (const RuleInfo& rule : ListRules()) {
    if (rule.name == name) return &rule;
  }
  return nullptr;
}

std::vector<std::string> ListOfferedRules() {
  std::vector<std::string> names;
  for (const RuleInfo& rule : ListRules()) {
    if (!rule.is_sdk_only) names.push_back(rule.name);
  }
  return names;
}

size_t RuleInfo::SlotFloats(uint32_t dim) const {
  size_t floats = 0;
  for (const RuleSlot& slot : slots) floats += slot.per_row ? 1 : dim;
  return floats;
}

std::string RuleInfo::SlotsText() const {
  if (slots.empty()) return "none";
  return absl::StrJoin(slots, ", ", [](std::string* out, const RuleSlot& slot) {
    absl::StrAppend(out, slot.name, slot.per_row ? "[1]" : "[dim]");
  });
}

bool RuleInfo::IsRowwise() const {
  return std::ranges::any_of(slots, &RuleSlot::per_row);
}

}  // namespace paramo
