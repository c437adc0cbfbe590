// What an erasure finds out about a store before it writes its log there.
// Errors: also those of the store. Threads: any. Blocks.
#pragma once

#include <string>

#include "absl/status/statusor.h"
#include "common/blob/blob_store.h"

namespace paramo::erasure {

// A store whose snapshots have all been deleted still passes.
// Errors: NOT_FOUND  the directory is missing, or has never had a snapshot, as
//                    with the mount point of an absent file system
absl::Status CheckIsStore(BlobStore& store);

// The versions of a model rarely differ in their tables.
enum class Survey { kNewestVersions, kAllVersions };

// Whether `log` applies to a table of a snapshot, or a manifest is unreadable.
absl::StatusOr<bool> HasTablesOfLog(BlobStore& store, const std::string& log,
                                    Survey survey);

}  // namespace paramo::erasure
