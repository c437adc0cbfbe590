// Opens the metadata of a starting server, and replaces it if it is lost.
#pragma once

#include <memory>
#include <string>

#include "absl/status/statusor.h"
#include "server/store/meta_store.h"

namespace paramo {

// Missing, outdated or damaged metadata has lost the server's promises (rule
// 3.5) and its notes of earlier damage. It is moved aside, and the new one
// marks every shard as damaged, which also ends the incarnation. Rows and log
// stay.
//
// Errors: as MetaStore::Open, except for DATA_LOSS
absl::StatusOr<std::unique_ptr<MetaStore>> OpenStoredMeta(
    const std::string& data_dir, bool create);

}  // namespace paramo
