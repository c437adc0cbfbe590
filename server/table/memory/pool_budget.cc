#include "server/table/memory/pool_budget.h"

#include <algorithm>
#include <utility>

#include "server/table/block.h"
#include "server/table/memory/memory_policy.h"

namespace paramo {
namespace {

// The account, scratch vectors, and the store's entries for a few small runs.
constexpr uint64_t kUsedPoolBytes = 1024;

}  // namespace

void PoolBudget::Update(uint64_t configured, RowMemory* memory) {
  const bool altered = std::exchange(configured_, configured) != configured;
  if (memory != nullptr &&
      (std::exchange(memory_, memory) == nullptr || altered ||
       (account_ == nullptr && wanted_records() > 0))) {
    Report();
  }
  slot_bytes_ = kUnlimited;
  bytes_ = configured;
  uint64_t slots = 0;
  const uint64_t share =
      account_ != nullptr && memory != nullptr ? account_->share() : kUnlimited;
  // A pool within its share keeps the faster path that pins no rows.
  if (share != kUnlimited && ComputeDemand() > share) {
    slots = SlotsOfShare(pool_.arena().FillingRows(share / cost()),
                         account_->serial());
    slot_bytes_ = slots * pool_.stride();
    bytes_ = std::min(bytes_, RecordsOfSlots(slots) * pool_.stride());
  }
  // Deleted records must not compete with the rows of other pools. The budget
  // makes the evictor visit this pool.
  if (share != kUnlimited && CountSurplusSlots() > 0) {
    bytes_ = std::min(bytes_, share / cost() * pool_.stride());
    const uint64_t needed = pool_.slots() - CountSurplusSlots();
    slot_bytes_ = std::min(slot_bytes_, needed * pool_.stride());
  }
  pool_.SetBudget(bytes_ / pool_.stride(), slots);
}

void PoolBudget::Expect(uint64_t records) {
  expected_ = records;
  Report();
}

// A report takes a lock of the server, so it is made once per block of a small
// pool and per 0.4 % of a large one.
void PoolBudget::NoteChange(size_t records) {
  if (memory_ == nullptr || records == 0) return;
  unreported_bytes_ += records * pool_.stride();
  const size_t noticed_bytes = pool_.slots() * pool_.stride() / 256;
  const size_t block_bytes = pool_.arena().bytes();
  const size_t resized_by = std::max(block_bytes, reported_block_bytes_) -
                            std::min(block_bytes, reported_block_bytes_);
  if (resized_by > noticed_bytes ||
      unreported_bytes_ >= std::max(kBlockUnitBytes, noticed_bytes)) {
    Report();
  }
}

MemoryNeed PoolBudget::EstimateNeed() const {
  if (wanted_records() == 0) return {};
  const uint64_t needed_slots = wanted_records() - CountSurplusSlots();
  return {.rows = needed_slots < demanded_records() ? needed_slots * cost()
                                                    : ComputeDemand(),
          .fixed = kUsedPoolBytes};
}

// The slots of deleted records count until they are released.
uint64_t PoolBudget::wanted_records() const {
  return std::max({pool_.size() + evicted_, pool_.slots(), expected_});
}

uint64_t PoolBudget::demanded_records() const {
  return std::min(wanted_records(), configured_ / pool_.stride());
}

// The slots that all records together would not fill; 0 if they are few.
uint64_t PoolBudget::CountSurplusSlots() const {
  const uint64_t records = std::max(pool_.size() + evicted_, expected_);
  const uint64_t tolerated =
      records + records / 8 + kBlockUnitBytes / pool_.stride();
  return pool_.slots() > tolerated ? pool_.slots() - records : 0;
}

uint64_t PoolBudget::cost() const {
  return pool_.arena().slot_bytes() + RowPool::kOverheadBytes;
}

// The unused part of the last block counts, because eviction can release it.
uint64_t PoolBudget::ComputeDemand() const {
  const uint64_t records = demanded_records();
  if (records == 0) return 0;
  const RowArena& arena = pool_.arena();
  const uint64_t slots =
      std::max(arena.FillingRows(records - 1).above, records);
  const uint64_t held = records == pool_.slots() ? arena.bytes() : 0;
  return std::max(slots * arena.slot_bytes(), held) +
         records * RowPool::kOverheadBytes;
}

void PoolBudget::Report() {
  unreported_bytes_ = 0;
  reported_block_bytes_ = pool_.arena().bytes();
  if (memory_ == nullptr) return;
  if (account_ == nullptr) {
    if (wanted_records() == 0) return;
    account_ = std::make_unique<RowMemory::Account>(*memory_, &keys_used_);
  }
  account_->Set(
      {.rows = reported_block_bytes_ + pool_.slots() * RowPool::kOverheadBytes,
       .demand = ComputeDemand(),
       .overhead = kUsedPoolBytes,
       .surplus = CountSurplusSlots() * cost(),
       .records = demanded_records()});
}

}  // namespace paramo
