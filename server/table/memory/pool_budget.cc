#include "server/table/memory/pool_budget.h"

#include <algorithm>
#include <utility>

#include "server/table/block.h"

namespace paramo {
namespace {

// The account, scratch vectors, and the store's entries for a few small runs.
constexpr uint64_t kUsedPoolBytes = 1024;

}  // namespace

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

// A report takes a lock of the server, so it is made once per block of a small
// pool and per 0.4 % of a large one.
void PoolBudget::NoteChange(size_t records) {
  if (memory_ == nullptr || records == 0) return;
  unreported_bytes_ += records * pool_.stride();
  const bool small_block_resized =
      pool_.block_bytes() != reported_block_bytes_ &&
      std::min(pool_.block_bytes(), reported_block_bytes_) < kBlockUnitBytes;
  if (small_block_resized ||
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
  reported_block_bytes_ = pool_.block_bytes();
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
       .overhead = kUsedPoolBytes + pool_.block_bytes() -
                   pool_.slots() * pool_.stride()});
}

}  // namespace paramo
