// The last step of a restore: Snapshots.PublishRestore of snapshot.proto.
#pragma once

#include "absl/status/status.h"
#include "server/coordinator/jobs/jobs.h"
#include "server/coordinator/tables/catalogue.h"

namespace paramo {
namespace v1 {
class PublishRestoreRequest;
}

// Changes nothing if it returns an error. A repeated request completes whatever
// an earlier one left undone. Errors: as documented for the RPC.
absl::Status PublishRestore(const v1::PublishRestoreRequest& request,
                            Catalogue& tables, Jobs& jobs);

}  // namespace paramo
