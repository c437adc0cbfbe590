#include "server/store/runs/merge_cursor.h"

#include <memory>

#include "common/base/status.h"
#include "server/store/runs/record.h"

namespace paramo {

MergeCursor::MergeCursor(const PageStore& pages, const MergeTask& task)
    : task_(task), inputs_(pages, task.inputs) {
  if (task.pruned_by == nullptr) return;
  const auto older = std::make_shared<RunSet>();
  const auto newer = std::make_shared<RunSet>();
  const uint64_t sequence = task.inputs.back().sequence;
  for (const Run& run : task.pruned_by->runs) {
    if (run.sequence < sequence) older->runs.push_back(run);
    if (run.sequence > sequence) newer->runs.push_back(run);
  }
  older_.emplace(pages, older);
  newer_.emplace(pages, newer);
}

absl::StatusOr<bool> MergeCursor::Next() {
  PARAMO_ASSIGN_OR_RETURN(record_, inputs_.Next());
  if (record_.empty()) return false;
  PARAMO_ASSIGN_OR_RETURN(const bool obsolete, IsObsolete(record_));
  if (obsolete) record_ = {};
  return true;
}

// A tombstone is needed only while an older run has its key. An older tombstone
// counts, because the same commit may remove that one.
absl::StatusOr<bool> MergeCursor::IsObsolete(absl::string_view record) {
  if (!newer_ || !older_) return task_.includes_oldest && IsTombstone(record);
  const Key key = RecordKey(record);
  PARAMO_ASSIGN_OR_RETURN(const absl::string_view successor,
                          newer_->FindWithTombstone(key));
  if (!successor.empty()) return true;
  if (!IsTombstone(record)) return false;
  PARAMO_ASSIGN_OR_RETURN(const absl::string_view hidden,
                          older_->FindWithTombstone(key));
  return hidden.empty();
}

}  // namespace paramo
