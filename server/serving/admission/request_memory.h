// How requests share a budget of memory.
#pragma once

#include <algorithm>
#include <cstddef>

#include "common/mem/budget.h"

namespace paramo::serving {

// A request reserves at least this, for its thread.
inline constexpr size_t kRequestBytesMin = size_t{128} << 10;

// Replaces `charge`, and returns false if the budget has no room. No request
// counts as more than half of the budget, and large ones leave an eighth free.
// A large request and small ones can thus always run together.
inline bool ChargeRequest(Budget& budget, size_t bytes, BudgetCharge& charge) {
  constexpr size_t kSmallBytesMax = size_t{1} << 20;
  const size_t total = budget.bytes_max();
  const size_t charged = std::min(std::max(bytes, kRequestBytesMin), total / 2);
  if (!budget.TryCharge(charged, charge)) return false;
  if (charged <= kSmallBytesMax || budget.held() <= total / 8 * 7) return true;
  charge = {};
  return false;
}

}  // namespace paramo::serving
