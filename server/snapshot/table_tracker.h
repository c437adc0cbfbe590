// What snapshots keep of one table on one shard, from its first cut on.
#pragma once

#include <map>
#include <memory>
#include <vector>

#include "server/snapshot/deletion_log.h"
#include "server/snapshot/table_capture.h"
#include "server/table/row_observer.h"

namespace paramo {

// Remembers recent deletions for incremental snapshots and feeds the current
// captures. The table owns its tracker, which owns them, so weak pointers to
// them expire when the table is dropped or replaced.
//
// Threads: the shard's strand.
class TableTracker final : public RowObserver {
 public:
  TableTracker(const TableShard& table, Lsn applied)
      : table_(table), tracked_since_(applied) {}

  // Whether all deletions after `lsn` are known.
  bool Tracks(Lsn lsn) const { return tracked_since_ <= lsn; }
  const DeletionLog& deletions() const { return deletions_; }

  // Adds a capture and drops the finished ones. `range.cut` is the last applied
  // record.
  std::weak_ptr<TableCapture> Capture(LsnRange range,
                                      std::shared_ptr<Spool> spool);

  void BeforeChange(absl::string_view record) override;
  void ChangeSkipped() override;
  void BeforeDelete(absl::string_view record, Lsn lsn) override;

 private:
  void MarkStoredRuns(Lsn cut);
  // Returns a sequence up to which no stored run has a record above `since`.
  uint64_t RunsUpTo(Lsn since) const;

  const TableShard& table_;
  Lsn tracked_since_;
  DeletionLog deletions_;
  std::map<Lsn, uint64_t> run_marks_;  // the newest stored run at recent cuts
  // More than one only while a snapshot waits for its store.
  std::vector<std::shared_ptr<TableCapture>> captures_;
};

}  // namespace paramo
