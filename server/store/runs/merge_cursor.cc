#include "server/store/runs/merge_cursor.h"

#include "common/base/status.h"
#include "common/store/runs/record.h"
#include "common/store/runs/run_lookup.h"

namespace paramo {

MergeCursor::MergeCursor(const PageStore& pages, const MergeTask& task)
    : pages_(pages), task_(task), inputs_(pages, task.inputs) {
  if (task.pruned_by == nullptr) return;
  const uint64_t sequence = task.inputs.back().sequence;
  for (const Run& run : task.pruned_by->runs) {
    if (run.sequence < sequence) older_.push_back(run);
    if (run.sequence > sequence) newer_.push_back(run);
  }
}

absl::StatusOr<bool> MergeCursor::Next() {
  if (task_.pruned_by == nullptr) {
    PARAMO_ASSIGN_OR_RETURN(record_, inputs_.Next());
    if (record_.empty()) return false;
    if (task_.includes_oldest && IsTombstone(record_)) record_ = {};
    return true;
  }
  if (next_ == pruned_.size()) PARAMO_RETURN_IF_ERROR(PruneBatch());
  if (pruned_.empty()) return false;
  record_ = pruned_[next_++];
  return true;
}

// A tombstone is needed only while an older run has its key. An older tombstone
// counts, because the same commit may remove that one.
absl::Status MergeCursor::PruneBatch() {
  constexpr size_t kBatchBytes = size_t{128} << 10;
  pruned_.clear();
  next_ = 0;
  std::vector<KeyLookup> lookups;  // for each record: newer runs, older runs
  for (size_t bytes = 0; bytes < kBatchBytes; bytes += pruned_.back().size()) {
    PARAMO_ASSIGN_OR_RETURN(const absl::string_view record, inputs_.Next());
    if (record.empty()) break;
    pruned_.emplace_back(record);
    lookups.push_back({newer_, RecordKey(record)});
    lookups.push_back({{}, RecordKey(record)});
    if (IsTombstone(record)) lookups.back().runs = older_;
  }
  absl::Status status;
  std::vector<bool> found(lookups.size());
  FindRecords(pages_, lookups, [&](size_t index, const auto& record) {
    status.Update(record.status());
    found[index] = true;
  });
  for (size_t i = 0; i < pruned_.size(); ++i) {
    const bool overridden = found[2 * i];
    const bool hides_nothing = IsTombstone(pruned_[i]) && !found[2 * i + 1];
    if (overridden || hides_nothing) pruned_[i].clear();
  }
  return status;
}

}  // namespace paramo
