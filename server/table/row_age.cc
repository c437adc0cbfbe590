#include "server/table/row_age.h"

#include <algorithm>
#include <cmath>

#include "absl/algorithm/container.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/store/runs/record.h"
#include "common/store/runs/run_reader.h"
#include "server/store/row_store.h"
#include "server/table/admission.h"

namespace paramo {
namespace {

// Mixing twice makes it independent of the hash that selects a key's shard.
uint64_t SampleHash(const RowAge& age) { return Mix64(~Mix64(age.key)); }

}  // namespace

void AgeSample::Add(const RowAge& age) {
  if (SampleHash(age) > hash_max_) return;
  ages_.push_back(age);
  if (ages_.size() < 2 * kSizeMax) return;
  RemoveDuplicates();
  if (ages_.size() <= kSizeMax) return;
  ages_.resize(kSizeMax);
  hash_max_ = SampleHash(ages_.back());
}

RowAge AgeSample::Cutoff(uint64_t count) {
  RemoveDuplicates();
  uint64_t rank = std::min<uint64_t>(count, ages_.size()) - 1;
  if (hash_max_ != UINT64_MAX) {
    const double share = std::ldexp(static_cast<double>(hash_max_), -64);
    rank = std::min<uint64_t>(
        static_cast<uint64_t>(share * static_cast<double>(count - 1)),
        ages_.size() / 3);
  }
  const auto nth = ages_.begin() + static_cast<ptrdiff_t>(rank);
  absl::c_nth_element(ages_, nth);
  return *nth;
}

// Also sorts the ages by their hashes.
void AgeSample::RemoveDuplicates() {
  absl::c_sort(ages_, [](const RowAge& a, const RowAge& b) {
    return a.key == b.key ? a > b : SampleHash(a) < SampleHash(b);
  });
  const auto same_key = [](const RowAge& a, const RowAge& b) {
    return a.key == b.key;
  };
  ages_.erase(std::unique(ages_.begin(), ages_.end(), same_key), ages_.end());
}

absl::StatusOr<StoredAges> ReadAges(const RowStore& store, const RunSet& runs,
                                    const AgeQuery& query) {
  constexpr size_t kBytesMax = size_t{4} << 20;
  constexpr size_t kNewerMax = 16384;  // x 24 B = 384 KiB
  RunCursor cursor(store.pages(), runs.runs, query.from);
  StoredAges found;
  for (size_t bytes = 0;;) {
    PARAMO_ASSIGN_OR_RETURN(const absl::string_view record, cursor.Next());
    if (record.empty()) return found;
    if (bytes >= kBytesMax || found.old.size() == query.old_max ||
        found.newer.size() == kNewerMax) {
      found.next = RecordKey(record);
      return found;
    }
    bytes += record.size();
    if (record.size() != query.record_bytes) continue;
    const RowAge age = RowAge::Of(CopyHeader(record));
    if (query.cutoff && age <= *query.cutoff) {
      found.old.push_back(age.key);
    } else {
      found.newer.push_back(age);
    }
  }
}

}  // namespace paramo
