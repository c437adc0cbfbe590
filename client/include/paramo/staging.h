// Replaces one table of a model in a single step. A new table is filled under a
// staging name, and then takes the name of the old one.
#pragma once

#include <cstdint>
#include <string>

#include "paramo/cluster.h"

namespace paramo {
inline namespace sdk {

// Returns a new name that starts with `prefix`. Cluster snapshots leave out a
// table of this name, its limits delete no rows, and DeleteModel drops it.
std::string MakeStagingName(const std::string& prefix,
                            const std::string& model);

// Renames the table that has `id`, and drops the table that had `name`, in one
// cluster state. Returns once this client knows that state. If the table has
// the name already, the call only waits for that state.
// Errors: NOT_FOUND           no table has the id
//         RESOURCE_EXHAUSTED  the quota of `name` is full
Status GiveTableName(Cluster& cluster, uint32_t id, const std::string& name);

}  // namespace sdk
}  // namespace paramo
