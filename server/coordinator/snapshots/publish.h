// The last step of a restore: Snapshots.PublishRestore of snapshot.proto.
#pragma once

#include <map>
#include <string>

#include "absl/status/statusor.h"
#include "server/coordinator/jobs/jobs.h"
#include "server/coordinator/tables/catalogue.h"

namespace paramo {
namespace v1 {
class PublishRestoreRequest;
}

using TableRenames = std::map<std::string, std::string>;  // from, to

// Returns the tables that it has renamed, and changes nothing if it returns an
// error. A repeated request completes whatever an earlier one left undone.
// Errors: as documented for the RPC.
absl::StatusOr<TableRenames> PublishRestore(
    const v1::PublishRestoreRequest& request, Catalogue& tables, Jobs& jobs);

}  // namespace paramo
