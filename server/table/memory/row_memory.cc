#include "server/table/memory/row_memory.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "server/table/memory/memory_policy.h"

namespace paramo {
namespace {

// The share is recomputed when usage has changed by 1/32 of the overdraft. That
// visits every account, so many accounts raise the threshold up to 1/8.
uint64_t DriftMax(uint64_t overdraft, size_t accounts) {
  return std::clamp<uint64_t>(256 * accounts, overdraft / 32, overdraft / 8);
}

uint64_t Distance(uint64_t a, uint64_t b) { return a > b ? a - b : b - a; }

}  // namespace

RowMemory::Account::Account(RowMemory& memory) : memory_(memory) {
  MutexLock lock(memory_.mu_);
  usage_ = memory_.usages_.emplace(memory_.usages_.end());
  serial_ = memory_.accounts_made_++;
}

RowMemory::Account::~Account() {
  Set({});
  MutexLock lock(memory_.mu_);
  memory_.usages_.erase(usage_);
}

void RowMemory::Account::Set(const Usage& usage) {
  MutexLock lock(memory_.mu_);
  const Usage old = std::exchange(*usage_, usage);
  memory_.used_ += (usage.rows + usage.overhead) - (old.rows + old.overhead);
  memory_.overhead_ += usage.overhead - old.overhead;
  memory_.reserved_ += usage.reserved - old.reserved;
  memory_.fixed_ = memory_.overhead_ - memory_.reserved_;
  memory_.drift_ += Distance(usage.demand, old.demand) +
                    Distance(usage.overhead, old.overhead) +
                    Distance(usage.surplus, old.surplus);
  memory_.demand_ += usage.demand - old.demand;
  if (memory_.drift_ >= DriftMax(memory_.overdraft_, memory_.usages_.size())) {
    memory_.Divide();
  }
}

void RowMemory::SetCapacity(uint64_t capacity) {
  MutexLock lock(mu_);
  if (capacity_.exchange(capacity) != capacity) Divide();
}

// An unchanged share is announced too, because a pool may have grown past it.
void RowMemory::Divide() {
  drift_ = 0;
  const uint64_t room = capacity_ - std::min(overhead_.load(), overhead_max());
  uint64_t share = kUnlimited;
  if (demand_ > room) {
    std::vector<uint64_t> demands;
    for (const Usage& usage : usages_) {
      if (usage.demand > 0) demands.push_back(usage.demand);
    }
    share = ComputeShare(std::move(demands), room);
  }
  if (share_.exchange(share) != kUnlimited || share != kUnlimited) {
    ++generation_;
  }
}

}  // namespace paramo
