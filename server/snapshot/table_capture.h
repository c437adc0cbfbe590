// Copy-on-write for one table on one shard.
#pragma once

#include <cstring>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "absl/container/flat_hash_set.h"
#include "server/snapshot/spool.h"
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
// Invariant: each such row is yielded exactly once, by CopyRows, by
// TakeUnchangedCold or by Finish.
//
// Threads: the shard's strand.
class TableCapture {
 public:
  // The server's captures share the spool with its snapshot writer.
  TableCapture(const TableShard& table, LsnRange range,
               std::shared_ptr<Spool> spool);

  // As in RowObserver.
  void BeforeChange(absl::Span<const uint8_t> record);
  void ChangeSkipped();

  // Unsorted. Includes all evicted keys, whose lsn only the store knows.
  // Cost: one pass over the row headers.
  std::vector<Key> ListKeys() const;
  // Passes over the next `keys`, which are ascending and not empty. Appends the
  // resident rows to `records` and returns the keys to read from the store.
  std::vector<Key> CopyRows(absl::Span<const Key> keys, std::string& records);
  // The keys returned by the last CopyRows that have not changed since. Only
  // for these is the record read from the store valid.
  absl::flat_hash_set<Key> TakeUnchangedCold() {
    return std::exchange(cold_, {});
  }

  struct PreImages {
    std::vector<Spool::Extent> spooled;
    std::string buffered;
  };
  // Stops copying on write. Errors: those of Spool::Append.
  absl::StatusOr<PreImages> Finish();

 private:
  bool IsPassed(Key key) const { return passed_ && key <= *passed_; }
  void SpoolBuffer();

  const TableShard& table_;
  const LsnRange range_;
  const size_t buffer_bytes_;

  std::shared_ptr<Spool> spool_;  // null after Finish or an error
  absl::Status error_;
  PreImages saved_;
  std::optional<Key> passed_;      // the last key given to CopyRows
  absl::flat_hash_set<Key> cold_;  // passed, and being read from the store
  std::optional<Key> just_saved_;  // by the last BeforeChange
};

}  // namespace paramo
