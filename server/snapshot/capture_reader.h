// Reads a TableCapture from a thread that may block. Sorting and disk reads
// happen off the shard's strand.
#pragma once

#include <memory>
#include <vector>

#include "absl/functional/function_ref.h"
#include "server/snapshot/deletion_log.h"
#include "server/snapshot/table_capture.h"

namespace paramo {

// One table on one shard at the cut.
struct CapturedTable {
  TableId table = 0;
  ShardId shard = 0;
  LsnRange range;
  size_t record_bytes = 0;
  uint64_t rows = 0;                    // including keys that await admission
  DeletionLog deletions;                // empty in a full snapshot
  std::weak_ptr<TableCapture> capture;  // locked on the strand only
};

// Runs `step` on the shard's strand and waits, or returns why it cannot.
using CaptureStep = absl::FunctionRef<void(TableCapture&)>;
using RunCaptureStep = absl::FunctionRef<absl::Status(CaptureStep step)>;
using EmitRecords = absl::FunctionRef<absl::Status(absl::string_view records)>;

// Emits every captured row once, in batches, and finishes the capture.
// Errors: those of `run`, `emit` and the spool
//         DATA_LOSS  an evicted row is missing from the store or damaged
//         INTERNAL   a full capture did not yield `table.rows` rows
// Cost:   as TableScan.
absl::Status ReadCapture(const CapturedTable& table, const Spool& spool,
                         RunCaptureStep run, EmitRecords emit);

}  // namespace paramo
