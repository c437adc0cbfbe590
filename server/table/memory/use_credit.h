// How often the clock hands still pass a record before they take it.
#pragma once

#include <algorithm>
#include <cstdint>

namespace paramo {

enum class RowUse { kAnnounce, kRead, kUpdate };

// A training step reads a row and then updates it. The step that brings a row
// into memory earns it nothing, because most such rows are not used again soon.
// Each later read or update earns two passes, and an announcement leaves at
// least two.
class UseCredit {
 public:
  static constexpr int kPassesMax = 15;

  void Add(RowUse use) {
    if (use == RowUse::kAnnounce) {
      passes_ = std::max<int>(passes_, kPassesPerUse);
    } else if (use == RowUse::kUpdate && !updated_) {
      // The read's passes have kept the row for this update.
      passes_ = std::max(passes_ - kPassesPerUse, 0);
      updated_ = true;
    } else {
      passes_ = std::min(passes_ + kPassesPerUse, kPassesMax);
    }
  }

  // Returns false if no pass was left.
  bool Spend() {
    if (passes_ == 0) return false;
    --passes_;
    return true;
  }

 private:
  static constexpr int kPassesPerUse = 2;

  uint8_t passes_ : 7 = 0;
  bool updated_ : 1 = false;
};
static_assert(sizeof(UseCredit) == 1);

}  // namespace paramo
