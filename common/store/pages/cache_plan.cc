#include "common/store/pages/cache_plan.h"

#include <utility>

namespace paramo {

CachePlan::File::File(std::shared_ptr<CachePlan> plan, uint64_t bytes,
                      bool cached)
    : plan_(std::move(plan)), bytes_(bytes), cached_(cached) {
  plan_->BytesOf(cached_).fetch_add(bytes_, std::memory_order_relaxed);
}

CachePlan::File::~File() {
  plan_->BytesOf(cached_).fetch_sub(bytes_, std::memory_order_relaxed);
}

// The margin of an eighth keeps small changes of the room from moving files.
void CachePlan::File::Review() {
  const uint64_t cached = plan_->cached_bytes();
  if (cached - cached / 8 > plan_->room()) {
    SetCached(false);
  } else if (plan_->Fits(plan_->direct_bytes())) {
    SetCached(true);
  }
}

void CachePlan::File::SetCached(bool cached) {
  if (cached == cached_) return;
  plan_->BytesOf(cached_).fetch_sub(bytes_, std::memory_order_relaxed);
  plan_->BytesOf(cached).fetch_add(bytes_, std::memory_order_relaxed);
  cached_ = cached;
}

}  // namespace paramo
