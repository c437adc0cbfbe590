// Creates or drops many tables. Each call to the coordinator waits for the
// servers' next heartbeats, so these functions make several calls at once. They
// stop at the first error.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"

namespace paramo {
namespace v1 {
class TableSpec;
}

namespace model {

// Returns the tables' ids. Errors: those of Cluster::CreateTable
absl::StatusOr<std::vector<uint32_t>> CreateTables(
    Cluster& cluster, const std::vector<v1::TableSpec>& specs);

// Ignores tables that are gone already. Errors: those of Cluster::DropTable
absl::Status DropTables(Cluster& cluster,
                        const std::vector<std::string>& tables);

}  // namespace model
}  // namespace paramo
