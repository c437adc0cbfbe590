// Yields the records that a merge writes.
#pragma once

#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/store/pages/page_store.h"
#include "common/store/runs/run_reader.h"
#include "server/store/runs/run_directory.h"

namespace paramo {

// Borrows the store and the task. Threads: one at a time.
class MergeCursor {
 public:
  MergeCursor(const PageStore& pages, const MergeTask& task);

  // Moves to the next key of the inputs. Returns false at the end.
  // Errors: DATA_LOSS  a page is missing or damaged; do not call again
  absl::StatusOr<bool> Next();

  // Valid until the next call. Empty if the key's record is obsolete.
  absl::string_view record() const { return record_; }

 private:
  absl::Status PruneBatch();

  const PageStore& pages_;
  const MergeTask& task_;
  RunCursor inputs_;
  absl::string_view record_;

  // If the task prunes: the other runs of the table shard, and a batch of the
  // input whose obsolete records are empty.
  std::vector<Run> older_;
  std::vector<Run> newer_;
  std::vector<std::string> pruned_;
  size_t next_ = 0;  // in pruned_
};

}  // namespace paramo
