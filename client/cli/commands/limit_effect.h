// Estimates how many rows `paramo table alter` would delete at once.
#pragma once

#include "absl/status/statusor.h"
#include "client/cli/commands.h"
#include "client/model/row_limits.h"

namespace paramo::v1 {
class AlterTableRequest;
}  // namespace paramo::v1

namespace paramo::cli {

// Returns no effect for limits that the table has already, or that are looser.
// Errors: those of the cluster
absl::StatusOr<model::LimitEffect> EstimateAlteration(
    const ClusterFlags& flags, const v1::AlterTableRequest& request);

}  // namespace paramo::cli
