// Keeps servers of older releases apart from the tables that they cannot hold.
// With 16-bit storage, such a server would store float32 values and diverge
// from the other replicas. With a newer rule, it could not apply a push.
#pragma once

#include "absl/status/status.h"

namespace paramo {

namespace v1 {
class ClusterState;
class RegisterServerRequest;
class TableSpec;
}  // namespace v1

// Whether a server needs a capability to hold such a table.
bool NeedsNewServers(const v1::TableSpec& spec);

// Whether the servers of `state` can hold a table with this spec. Retired
// servers do not count, because they must register again to get a shard.
// Errors: FAILED_PRECONDITION  naming a server that must be upgraded
absl::Status CheckServersSupportStorage(const v1::ClusterState& state,
                                        const v1::TableSpec& spec);

// Whether the server that registers can hold any table that can be created.
bool SupportsAllTables(const v1::RegisterServerRequest& server);

// Whether the server that registers can hold the tables of `state`.
// Errors: FAILED_PRECONDITION  naming a table that it cannot hold
absl::Status CheckServerSupportsTables(const v1::ClusterState& state,
                                       const v1::RegisterServerRequest& server);

}  // namespace paramo
