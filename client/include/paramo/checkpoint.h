// Loads a table's rows from a snapshot, as a training checkpoint needs it.
// Link paramo::client_snapshot.
#pragma once

#include <cstdint>
#include <string>

#include "paramo/cluster.h"
#include "paramo/snapshot.h"

namespace paramo {
inline namespace sdk {

enum class RowPart {
  // The saved rows become the only rows. An existing row keeps its moments.
  kValues,
  // Every row keeps its value. A row that was not saved gets zero moments.
  kMoments,
  kAll,  // both, and the rows' update counts
  // As kValues, but a row that was not saved also keeps its moments: the row
  // returns to its initial value. This part needs a quota that is not full.
  kValuesKeepingMoments,
};

struct LoadRowsOptions {
  std::string table = {};  // its name in the snapshot
  RowPart part = RowPart::kAll;
  bool dry_run = false;  // only report whether a row would change
  // An unused snapshot name. If it is set, the call may take and delete an
  // incremental snapshot, which shows without reading a row that a large table
  // is unchanged.
  std::string probe = {};
  ProgressCallback progress = {};
};

// Makes `target` equal to a table of a snapshot, and returns whether any row
// differed. Unlike RestoreSnapshot, it keeps the table and its settings, and
// writes only the rows that differ, so the next snapshot stays incremental.
//
// Effects: verifies all files before the first write. The writes are not
//          atomic, but a second call completes a load that was
//          interrupted.
// Errors:  INVALID_ARGUMENT  the tables have different widths, or different
//                            optimizer state unless only values are loaded
//          those of paramo/snapshot.h and Table::Assign
// Threads: any. Blocks.
// Cost:    reads the table's files twice and pulls each row once, with up to
//          32 bytes of memory per saved row.
Result<bool> LoadSnapshotRows(Cluster& cluster, const Table& target,
                              const std::string& name, const std::string& url,
                              const LoadRowsOptions& options);

// Returns the RowCounters::last_use that a push would give a row now. That is
// the cluster's date, which may differ from this host's. Asks the coordinator.
Result<uint32_t> FetchRowDate(Cluster& cluster);

}  // namespace sdk
}  // namespace paramo
