// Creates or drops a model's tables, in one change of the cluster's state.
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

// Returns the tables' ids. Errors: those of Cluster::CreateTables
absl::StatusOr<std::vector<uint32_t>> CreateTables(
    Cluster& cluster, const std::vector<v1::TableSpec>& specs);

// Ignores tables that are gone already. Errors: those of Cluster::DropTables
absl::Status DropTables(Cluster& cluster,
                        const std::vector<std::string>& tables);

}  // namespace model
}  // namespace paramo
