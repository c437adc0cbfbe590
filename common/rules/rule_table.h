// The one table of update rules: their names, parameters and slots. The
// arithmetic is in common/update.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

#include "absl/strings/string_view.h"

namespace paramo {

// A hyperparameter. Accepted: min <= value <= max, or value < max where
// `below_max`; never NaN. Rules compute in f32, so a value that only rounding
// to f32 would bring to an excluded bound is refused too.
struct RuleParam {
  std::string name;
  double default_value = 0;
  double min = 0;
  double max = 0;
  bool below_max = false;
  std::string help;
  // A stored table spec omits the parameter while it is 0.
  bool is_optional = false;
};

// Optimizer state that follows a row's value: f32 that start at 0, one per
// element or one per row. Slots are part of docs/formats/row.md.
struct RuleSlot {
  std::string name;
  bool per_row = false;
};

// How the size of a step depends on the size of the gradients.
enum class StepSize : uint8_t {
  kProportional,
  kShrinking,  // divided by the root of the sum of all squared gradients
  kFixed,      // divided by the root of a moving mean square
};

struct RuleInfo {
  std::string name;
  std::string help;  // the formula
  // In the order of the record; slots per row come last.
  std::vector<RuleSlot> slots;
  std::vector<RuleParam> params;
  StepSize step_size = StepSize::kProportional;
  // Whether weight_decay shrinks the value instead of entering the gradient.
  bool decouples_decay = false;
  // Job files and the CLI do not offer a rule that needs a program's help.
  bool is_sdk_only = false;

  // Floats of all slots of a row.
  size_t SlotFloats(uint32_t dim) const;
  // "mean[dim], mean_square[dim]", or "none". Rules of equal text can take
  // over each other's rows.
  std::string SlotsText() const;
  // Whether an element's step depends on the other elements of its row.
  bool IsRowwise() const;
};

// Returns every rule that trains, in order of name.
const std::vector<RuleInfo>& ListRules();

// Returns null if ListRules has no such rule.
const RuleInfo* FindRule(absl::string_view name);

// Returns the names of the rules that job files and the CLI offer.
std::vector<std::string> ListOfferedRules();

}  // namespace paramo
