// Fills a table from the store, at startup or from a checkpoint.
#pragma once

#include <cstdint>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "server/store/row_store.h"
#include "server/table/memory/row_memory.h"
#include "server/table/table_shard.h"

namespace paramo {

// Calls its argument with every stored record of the table, once.
using ScanRecords = absl::FunctionRef<absl::Status(RowStore::VisitLoaded)>;

// Restores the records into `table`, which keeps within its budget meanwhile.
// `memory` may be null. Blocks on the disk.
// Errors: those of `scan` and of TableShard::Restore
absl::Status LoadRecords(TableShard& table, uint32_t shard_count,
                         RowMemory* memory, ScanRecords scan);

}  // namespace paramo
