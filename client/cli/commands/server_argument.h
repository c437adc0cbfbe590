// A server that a command names by its number or by its --name.
#pragma once

#include <cstdint>
#include <string>

#include "absl/status/statusor.h"

namespace paramo::v1 {
class ClusterState;
}  // namespace paramo::v1

namespace paramo::cli {

// Looks a name up among the servers that have not been replaced.
// Errors: NOT_FOUND            no server has the name
//         FAILED_PRECONDITION  several running servers have it
absl::StatusOr<uint32_t> FindServerByName(const v1::ClusterState& state,
                                          const std::string& name);

}  // namespace paramo::cli
