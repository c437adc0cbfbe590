// Finds the servers of a cluster that are too old for this release.
#pragma once

#include <cstdint>

#include "absl/status/status.h"

namespace paramo {

namespace v1 {
class ClusterState;
class CreateTableRequest;
}  // namespace v1

// Checks the servers that are up, except the one with the id `ignored`. The
// record of a server that is down names the build that it last ran.
// Errors: those of CheckRelease in common/base/release.h
absl::Status CheckServerReleases(const v1::ClusterState& state,
                                 uint32_t ignored = 0);

// Errors: FAILED_PRECONDITION  a server that is up cannot compute the initial
//                              rows of a requested table
absl::Status CheckServersKnowInitializers(
    const v1::ClusterState& state, const v1::CreateTableRequest& request);

}  // namespace paramo
