#include "server/table/pool_budget.h"

#include <algorithm>
#include <utility>

#include "server/table/block.h"

namespace paramo {

void PoolBudget::Update(uint64_t configured, RowMemory* memory) {
  bytes_ = configured;
  const bool altered = std::exchange(configured_, configured) != configured;
  if (memory == nullptr) return;
  if (std::exchange(memory_, memory) == nullptr || altered) Report();
  // A pool within its share keeps the faster path that pins no rows.
  const uint64_t records =
      memory->share() / (pool_.stride() + RowPool::kOverheadBytes);
  if (wanted_records() > records) {
    bytes_ = std::min(bytes_, records * pool_.stride());
  }
}

void PoolBudget::Expect(uint64_t records) {
  expected_ = records;
  Report();
}

// A report takes a lock of the server and walks the parts of the index, so it
// is made once per block of a small pool and per 0.4 % of a large one.
void PoolBudget::NoteChange(size_t records) {
  if (memory_ == nullptr || records == 0) return;
  unreported_bytes_ += records * pool_.stride();
  if (pool_.slots() <= 1 ||
      unreported_bytes_ >=
          std::max<size_t>(kBlockUnitBytes,
                           pool_.slots() * pool_.stride() / 256)) {
    Report();
  }
}

// The slots of deleted records count until they are released.
uint64_t PoolBudget::wanted_records() const {
  return std::max({pool_.size() + evicted_, pool_.slots(), expected_});
}

void PoolBudget::Report() {
  unreported_bytes_ = 0;
  if (memory_ == nullptr) return;
  if (account_ == nullptr) {
    if (wanted_records() == 0) return;
    account_ = std::make_unique<RowMemory::Account>(*memory_);
  }
  const uint64_t cost = pool_.stride() + RowPool::kOverheadBytes;
  account_->Set(
      {.rows = pool_.slots() * cost,
       .demand =
           std::min(wanted_records(), configured_ / pool_.stride()) * cost,
       .overhead = pool_.slots() > 0 ? kBlockUnitBytes : 0});
}

}  // namespace paramo
