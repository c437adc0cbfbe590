#include "common/store/runs/run_writer.h"

#include <algorithm>
#include <utility>

#include "common/base/check.h"
#include "common/base/status.h"
#include "common/store/runs/record.h"

namespace paramo {

// The gap in a block is smaller than the record that did not fit.
void AlignmentChoice::AddRun(uint64_t bytes, size_t record_bytes_max,
                             bool resident) {
  const uint64_t gap = std::min(record_bytes_max, kDiskBlockBytes / 2);
  fetched_ |= !resident;
  bytes_ += bytes;
  padding_bytes_ += bytes * gap / (kDiskBlockBytes - gap);
}

void RunWriter::Begin(RunDensity density) {
  page_bytes_ = density.page_bytes;
  record_bytes_max_ = 0;
  page_.Clear();
  extent_ = {.file = file_.id(), .first_page = file_.pages()};
  first_keys_.clear();
  filter_ = KeyFilter(density.filter_bytes);
}

absl::Status RunWriter::Add(absl::string_view record) {
  const Key key = RecordKey(record);
  PARAMO_CHECK(extent_.records == 0 || key > last_key_);
  // The filter gets each key one record later, when its block is in the cache.
  filter_.Prefetch(KeyFilter::HashOf(key));
  const Key previous = std::exchange(last_key_, key);
  if (!page_.empty() && page_.SizeWith(record.size()) > page_end_bytes_) {
    PARAMO_RETURN_IF_ERROR(WritePage());
  }
  if (page_.empty()) {
    first_keys_.push_back(key);
    page_end_bytes_ =
        file_.NextPageBytes(page_.SizeWith(record.size()), page_bytes_);
  }
  record_bytes_max_ = std::max(record_bytes_max_, record.size());
  page_.Add(record);
  if (extent_.records > 0) filter_.Add(KeyFilter::HashOf(previous));
  ++extent_.records;
  extent_.bytes += record.size();
  return absl::OkStatus();
}

absl::StatusOr<std::optional<Run>> RunWriter::End() {
  if (page_.empty()) return std::nullopt;
  PARAMO_RETURN_IF_ERROR(WritePage());
  filter_.Add(KeyFilter::HashOf(last_key_));
  Run run;
  run.extent = extent_;
  run.SetFirstKeys(first_keys_);
  run.filter = std::exchange(filter_, {});
  run.record_bytes_max = record_bytes_max_;
  return run;
}

absl::Status RunWriter::WritePage() {
  PARAMO_RETURN_IF_ERROR(file_.Add(page_.Finish()));
  page_.Clear();
  ++extent_.pages;
  return absl::OkStatus();
}

}  // namespace paramo
