// Reads each row of a snapshot's table once, although several layers have it.
#pragma once

#include <cstdint>
#include <span>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "common/blob/blob_store.h"
#include "common/snapshot/manifest.h"
#include "paramo/snapshot.h"

namespace paramo::client {

// Row records of docs/formats/row.md, at most 1 MiB of them.
using RowRecords = std::span<const char* const>;

// Calls `visit`, on several threads, with the records that no later layer
// replaces or deletes. `phase` names the work in the progress reports.
// Errors: those of ReadChunk and `visit`; CANCELLED by the callback
// Cost:   keeps the keys of all layers but the first in memory.
absl::Status VisitFinalRows(BlobStore& store, const v1::ManifestTable& table,
                            const char* phase, const ProgressCallback& progress,
                            absl::FunctionRef<absl::Status(RowRecords)> visit);

}  // namespace paramo::client
