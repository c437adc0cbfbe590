// Table options that every server of a cluster must understand.
#pragma once

#include "absl/status/status.h"

namespace paramo {

namespace v1 {
class AlterTableRequest;
class ClusterState;
class TableSpec;
}  // namespace v1

// Whether the table has admission or expiry.
bool HasRowLifecycle(const v1::TableSpec& spec);

// Whether the request sets admit_after, expire_after_seconds or max_rows.
bool AltersRowLimits(const v1::AlterTableRequest& request);

// A 0.1.0 server would ignore both and diverge from the other replicas.
// Errors: FAILED_PRECONDITION  naming such a server
absl::Status CheckRowLifecycleSupport(const v1::ClusterState& state);

}  // namespace paramo
