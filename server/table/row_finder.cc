#include "server/table/row_finder.h"

namespace paramo {

void RowFinder::BeginBatch() {
  batch_ = later_.subspan(0, kBatch);
  later_.remove_prefix(batch_.size());
  next_ = 0;
  const size_t n = batch_.size();
  uint64_t hashes[kBatch];
  const void* groups[kBatch];
  for (size_t i = 0; i < n; ++i) {
    hashes[i] = RowIndex::HashOf(batch_[i]);
    groups[i] = index_.HomeOf(hashes[i]);
  }
  for (size_t i = 0; i < n; ++i) __builtin_prefetch(groups[i]);
  for (size_t i = 0; i < n; ++i) rows_[i] = index_.Candidate(hashes[i]);
  for (size_t i = 0; i < n; ++i) {
    records_[i] = rows_[i] == kNoRow ? nullptr : arena_.Row(rows_[i]);
  }
  for (size_t i = 0; i < n; ++i) {
    if (records_[i] != nullptr) Prefetch(records_[i], bytes_);
  }
}

}  // namespace paramo
