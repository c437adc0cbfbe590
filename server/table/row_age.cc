#include "server/table/row_age.h"

#include <algorithm>

#include "absl/algorithm/container.h"
#include "common/base/status.h"
#include "server/store/row_store.h"
#include "server/store/runs/record.h"
#include "server/store/runs/run_reader.h"
#include "server/table/admission.h"

namespace paramo {

void AgeSample::Add(const RowAge& age) {
  if (++seen_ <= kSizeMax) return ages_.push_back(age);
  const uint64_t place = random_.Below(seen_);
  if (place < kSizeMax) ages_[place] = age;
}

RowAge AgeSample::Cutoff(uint64_t count) {
  count = std::min(count, seen_ > kSizeMax ? seen_ / 3 : seen_);
  const auto nth = ages_.begin() +
                   static_cast<ptrdiff_t>((count - 1) * ages_.size() / seen_);
  absl::c_nth_element(ages_, nth);
  return *nth;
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
