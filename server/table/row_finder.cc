#include "server/table/row_finder.h"

#include <algorithm>

#include "server/table/row_pool.h"

namespace paramo {

// The keys of a batch whose rows are not known.
struct RowFinder::Searches {
  size_t size;
  uint32_t places[kBatch];  // in the batch
  const RowLookup* lookups[kBatch];
  Key keys[kBatch];
  uint64_t hashes[kBatch];
  const void* homes[kBatch];
};

RowFinder::RowFinder(absl::Span<const RowLookup> lookups) : later_(lookups) {
  for (const RowLookup& lookup : lookups) lookup.pool->PrefetchLayout();
}

void RowFinder::BeginBatch() {
  const RowLookup* lookup = later_.data();
  size_t first = begun_;
  Searches searches;
  TakeKeys(searches);
  FindCandidates(searches);
  LoadRecords(searches);
  for (size_t at = 0; at < size_; ++lookup, first = 0) {
    const size_t count = std::min(lookup->keys.size() - first, size_ - at);
    if (lookup->found != nullptr) {
      std::copy_n(rows_ + at, count, lookup->found + first);
    }
    at += count;
  }
}

void RowFinder::TakeKeys(Searches& searches) {
  size_t size = 0, n = 0;
  while (size < kBatch && !later_.empty()) {
    const RowLookup& lookup = later_.front();
    const RowIndex& index = lookup.pool->index();
    const auto keys = lookup.keys.subspan(begun_, kBatch - size);
    const uint32_t* known = lookup.known ? lookup.known + begun_ : nullptr;
    const size_t before = n;
    for (size_t i = 0; i < keys.size(); ++i, ++size) {
      const uint32_t row = known != nullptr ? known[i] : kNoRow;
      rows_[size] = row;
      records_[size].start = nullptr;
      searches.places[n] = size;
      searches.lookups[n] = &lookup;
      searches.keys[n] = keys[i];
      n += row == kNoRow ? 1 : 0;
    }
    for (size_t i = before; i < n; ++i) {
      searches.hashes[i] = RowIndex::HashOf(searches.keys[i]);
      searches.homes[i] = index.HomeOf(searches.hashes[i]);
    }
    index.CountProbes(n - before);
    begun_ += keys.size();
    if (begun_ < lookup.keys.size()) break;
    later_.remove_prefix(1);
    begun_ = 0;
  }
  std::fill_n(records_ + size, kRowsAhead, Record{});
  searches.size = n;
  size_ = size;
  next_ = 0;
}

void RowFinder::FindCandidates(const Searches& searches) {
  const size_t n = searches.size;
  for (size_t i = 0; i < n; ++i) __builtin_prefetch(searches.homes[i]);
  uint32_t others[kBatch];
  size_t other_count = 0;
  for (size_t i = 0; i < n; ++i) {
    const uint32_t row =
        RowIndex::CandidateAtHome(searches.homes[i], searches.hashes[i]);
    rows_[searches.places[i]] = row;
    others[other_count] = i;
    other_count += row == kNoRow ? 1 : 0;
  }
  for (const uint32_t i : absl::MakeConstSpan(others, other_count)) {
    rows_[searches.places[i]] =
        searches.lookups[i]->pool->index().Candidate(searches.hashes[i]);
  }
}

// The processor drops some prefetches. The keys are therefore read in a loop
// that does not branch on them, where those misses still overlap.
void RowFinder::LoadRecords(const Searches& searches) {
  const size_t n = searches.size;
  for (size_t i = 0; i < n; ++i) {
    const uint32_t row = rows_[searches.places[i]];
    if (row == kNoRow) continue;
    const RowLookup& lookup = *searches.lookups[i];
    records_[searches.places[i]] = {lookup.pool->Row(row), lookup.bytes};
    if (lookup.updates) lookup.pool->PrefetchDirtyBit(row);
    if (lookup.bytes > sizeof(RowHeader)) lookup.pool->PrefetchUse(row);
  }
  for (size_t i = 0; i < n; ++i) {
    const Record& record = records_[searches.places[i]];
    if (record.start != nullptr) Prefetch(record.start, record.bytes);
  }
  Key found[kBatch];
  for (size_t i = 0; i < n; ++i) {
    const std::byte* record = records_[searches.places[i]].start;
    found[i] = record == nullptr ? searches.keys[i] : HeaderOf(record).key;
  }
  for (size_t i = 0; i < n; ++i) {
    if (found[i] == searches.keys[i]) continue;
    // Another key has the same tag.
    const RowPool& pool = *searches.lookups[i]->pool;
    const uint32_t row = pool.Find(searches.keys[i]);
    rows_[searches.places[i]] = row;
    if (row != kNoRow) records_[searches.places[i]].start = pool.Row(row);
  }
}

}  // namespace paramo
