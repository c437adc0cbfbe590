// Copy-on-write for one table on one shard.
#pragma once

#include <cstring>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "server/snapshot/spool.h"
#include "server/table/table_scan.h"
#include "server/table/table_shard.h"

namespace paramo {

// The log records in (since, cut]. `since` is 0 in a full snapshot.
struct LsnRange {
  Lsn since = 0;
  Lsn cut = 0;

  bool Contains(Lsn lsn) const { return since < lsn && lsn <= cut; }
  // Whether one of the records last changed the row, which may be unaligned.
  bool Wrote(const void* row) const {
    RowHeader header;
    std::memcpy(&header, row, sizeof(header));
    return Contains(header.lsn);
  }
};

// Yields the rows that `range` wrote, as they were at the cut, while the table
// keeps changing. The reader (capture_reader.h) passes over the keys in
// ascending order. A row that changes ahead of the reader is saved first, as a
// pre-image; its new lsn then hides it from the reader.
//
// Invariant: each such row is yielded exactly once, by CopyRows or by Finish,
// as a full record in float32.
//
// Threads: the shard's strand.
class TableCapture {
 public:
  // The server's captures share the spool with its snapshot writer.
  // `old_runs` is as in TableScan::Begin.
  TableCapture(const TableShard& table, LsnRange range, uint64_t old_runs,
               std::shared_ptr<Spool> spool);

  // As in RowObserver.
  void BeforeChange(absl::string_view record);
  void ChangeSkipped();

  // The strand's steps of `scan`. CopyRows appends to `records`.
  void Begin(TableScan& scan) const { scan.Begin(table_, old_runs_); }
  void CopyRows(TableScan& scan, std::string& records);

  struct PreImages {
    std::vector<Spool::Extent> spooled;
    std::string buffered;
  };
  // Stops copying on write. Errors: those of Spool::Append.
  absl::StatusOr<PreImages> Finish();
  bool finished() const { return finished_; }

 private:
  bool IsPassed(Key key) const { return passed_ && key <= *passed_; }
  void SpoolBuffer();

  const TableShard& table_;
  const LsnRange range_;
  const uint64_t old_runs_;
  const size_t buffer_bytes_;
  const uint32_t admit_after_;  // at the cut

  std::shared_ptr<Spool> spool_;  // null after Finish or an error
  absl::Status error_;
  PreImages saved_;
  std::optional<Key> passed_;  // by the scan
  bool just_saved_ = false;    // by the last BeforeChange
  bool finished_ = false;
};

}  // namespace paramo
