// Yields the records that a merge writes.
#pragma once

#include <optional>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "server/store/pages/page_store.h"
#include "server/store/runs/run_directory.h"
#include "server/store/runs/run_reader.h"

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
  absl::StatusOr<bool> IsObsolete(absl::string_view record);

  const MergeTask& task_;
  RunCursor inputs_;
  // The other runs of the table shard, if the task prunes.
  std::optional<RunLookup> older_;
  std::optional<RunLookup> newer_;
  absl::string_view record_;
};

}  // namespace paramo
