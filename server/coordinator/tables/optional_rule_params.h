// The rule parameters that a stored table spec omits while they are 0. Servers
// before release 0.5.0 refuse their names, and must keep serving other tables.
#pragma once

#include <string>
#include <vector>

namespace paramo {

// Returns the names that are optional if `rule` has them.
inline std::vector<std::string> OptionalRuleParams(const std::string& rule) {
  if (rule == "adamw") return {};  // every release has its weight_decay
  return {"initial_accumulator_value", "weight_decay"};
}

}  // namespace paramo
