// Authorizes the sections of a data request, whether it arrived through gRPC or
// through shared memory.
#pragma once

#include "absl/status/status.h"
#include "common/tls/identity.h"
#include "common/wire/request.h"
#include "server/service/requests/directory.h"
#include "server/shard/cluster_view.h"

namespace paramo {

// Errors: PERMISSION_DENIED  the role, a table's name or a session
//         ABORTED            a table is newer than `view`; retry
//         NOT_FOUND          a table does not exist
absl::Status CheckSectionAccess(const tls::Identity& caller,
                                const wire::RequestView& request,
                                const RequestDirectory& directory,
                                const ClusterView& view);

}  // namespace paramo
