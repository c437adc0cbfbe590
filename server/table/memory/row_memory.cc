#include "server/table/memory/row_memory.h"

#include <algorithm>
#include <utility>
#include <vector>

namespace paramo {
namespace {

// The share is recomputed when usage has changed by 1/32 of the overdraft. That
// visits every account, so many accounts raise the threshold up to 1/8.
uint64_t DriftMax(uint64_t overdraft, size_t accounts) {
  return std::clamp<uint64_t>(256 * accounts, overdraft / 32, overdraft / 8);
}

uint64_t Distance(uint64_t a, uint64_t b) { return a > b ? a - b : b - a; }

}  // namespace

RowMemory::Account::Account(RowMemory& memory,
                            const std::atomic<uint64_t>* keys_used)
    : memory_(memory), keys_used_(keys_used) {
  MutexLock lock(memory_.mu_);
  place_ = memory_.accounts_.insert(memory_.accounts_.end(), this);
  serial_ = memory_.accounts_made_++;
}

RowMemory::Account::~Account() {
  Set({});
  MutexLock lock(memory_.mu_);
  memory_.accounts_.erase(place_);
}

void RowMemory::Account::Set(const Usage& usage) {
  MutexLock lock(memory_.mu_);
  const Usage old = std::exchange(usage_, usage);
  memory_.used_ += (usage.rows + usage.overhead) - (old.rows + old.overhead);
  memory_.overhead_ += usage.overhead - old.overhead;
  memory_.reserved_ += usage.reserved - old.reserved;
  memory_.fixed_ = memory_.overhead_ - memory_.reserved_;
  memory_.drift_ += Distance(usage.demand, old.demand) +
                    Distance(usage.overhead, old.overhead) +
                    Distance(usage.surplus, old.surplus);
  memory_.demand_ += usage.demand - old.demand;
  if (memory_.drift_ >=
      DriftMax(memory_.overdraft_, memory_.accounts_.size())) {
    memory_.Divide();
  }
}

void RowMemory::SetCapacity(uint64_t capacity) {
  MutexLock lock(mu_);
  if (capacity_.exchange(capacity) != capacity) Divide();
}

void RowMemory::WeighUse() {
  MutexLock lock(mu_);
  uint64_t used_bytes = 0;
  for (Account* account : accounts_) {
    if (account->keys_used_ == nullptr) continue;
    const uint64_t keys = account->keys_used_->load(std::memory_order_relaxed);
    account->new_keys_ = keys - std::exchange(account->keys_counted_, keys);
    const Usage& usage = account->usage_;
    if (usage.records == 0) continue;
    used_bytes += account->new_keys_ * (usage.demand / usage.records);
  }
  if (used_bytes == 0) return;

  const double fading = FadingOf(used_bytes, capacity_);
  double busiest_keys = 0;
  for (Account* account : accounts_) {
    if (account->keys_used_ == nullptr) continue;
    account->use_.Count(account->new_keys_, fading);
    busiest_keys = std::max(busiest_keys, account->use_.keys());
  }
  bool has_changed = false;
  for (Account* account : accounts_) {
    const Usage& usage = account->usage_;
    account->use_.Weigh({usage.records, usage.demand}, busiest_keys);
    if (account->weight_ == account->use_.value()) continue;
    account->weight_ = account->use_.value();
    has_changed = true;
  }
  if (has_changed) Divide();
}

uint64_t RowMemory::SumActiveDemand() const {
  MutexLock lock(mu_);
  uint64_t demand = 0;
  for (const Account* account : accounts_) {
    if (!account->use_.is_idle()) demand += account->usage_.demand;
  }
  return demand;
}

// An unchanged share is announced too, because a pool may have grown past it.
void RowMemory::Divide() {
  drift_ = 0;
  const uint64_t room = capacity_ - std::min(overhead_.load(), overhead_max());
  uint64_t share = kUnlimited;
  if (demand_ > room) {
    std::vector<PoolClaim> claims;
    for (const Account* account : accounts_) {
      const uint64_t demand = account->usage_.demand;
      if (demand > 0) claims.push_back({demand, account->use_.value()});
    }
    share = ComputeShare(std::move(claims), room);
  }
  if (share_.exchange(share) != kUnlimited || share != kUnlimited) {
    ++generation_;
  }
}

}  // namespace paramo
