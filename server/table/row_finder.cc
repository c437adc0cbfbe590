#include "server/table/row_finder.h"

#include <algorithm>

#include "server/table/row_pool.h"

namespace paramo {

RowFinder::RowFinder(absl::Span<const RowLookup> lookups) : later_(lookups) {
  for (const RowLookup& lookup : lookups) lookup.pool->PrefetchLayout();
}

void RowFinder::BeginBatch() {
  TakeKeys();
  FindCandidates();
  LoadRecords();
}

void RowFinder::TakeKeys() {
  size_ = next_ = 0;
  while (size_ < kBatch && !later_.empty()) {
    const RowLookup& lookup = later_.front();
    const auto keys = lookup.keys.subspan(begun_, kBatch - size_);
    std::ranges::copy(keys, keys_ + size_);
    std::fill_n(lookups_ + size_, keys.size(), &lookup);
    size_ += keys.size();
    begun_ += keys.size();
    if (begun_ < lookup.keys.size()) break;
    later_.remove_prefix(1);
    begun_ = 0;
  }
}

void RowFinder::FindCandidates() {
  const size_t n = size_;
  uint64_t hashes[kBatch];
  const void* groups[kBatch];
  for (size_t i = 0; i < n; ++i) {
    hashes[i] = RowIndex::HashOf(keys_[i]);
    groups[i] = lookups_[i]->pool->index().HomeOf(hashes[i]);
  }
  for (size_t i = 0; i < n; ++i) __builtin_prefetch(groups[i]);
  for (size_t i = 0; i < n; ++i)
    RowIndex::PrefetchOverflow(groups[i], hashes[i]);
  for (size_t i = 0; i < n; ++i) {
    rows_[i] = lookups_[i]->pool->index().Candidate(hashes[i]);
  }
}

// The processor drops some prefetches. The keys are therefore read in a loop
// that does not branch on them, where those misses still overlap.
void RowFinder::LoadRecords() {
  const size_t n = size_;
  for (size_t i = 0; i < n; ++i) {
    const RowPool& pool = *lookups_[i]->pool;
    records_[i] = rows_[i] == kNoRow ? nullptr : pool.Row(rows_[i]);
    if (lookups_[i]->updates && rows_[i] != kNoRow)
      pool.PrefetchDirtyBit(rows_[i]);
    if (lookups_[i]->bytes > sizeof(RowHeader)) pool.PrefetchUse(rows_[i]);
  }
  for (size_t i = 0; i < n; ++i) {
    if (records_[i] != nullptr) Prefetch(records_[i], lookups_[i]->bytes);
  }
  Key found[kBatch];
  for (size_t i = 0; i < n; ++i) {
    found[i] = records_[i] == nullptr ? keys_[i] : HeaderOf(records_[i]).key;
  }
  for (size_t i = 0; i < n; ++i) {
    if (found[i] == keys_[i]) continue;
    const RowPool& pool = *lookups_[i]->pool;
    rows_[i] = pool.Find(keys_[i]);  // another key has the same tag
    if (rows_[i] != kNoRow) records_[i] = pool.Row(rows_[i]);
  }
}

}  // namespace paramo
