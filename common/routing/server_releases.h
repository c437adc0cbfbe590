// Finds the servers of a cluster that are too old for this release.
#pragma once

#include <cstdint>

#include "absl/status/status.h"

namespace paramo {

namespace v1 {
class ClusterState;
}  // namespace v1

// Checks the servers that are up, except the one with the id `ignored`. The
// record of a server that is down names the build that it last ran.
// Errors: those of CheckRelease in common/base/release.h
absl::Status CheckServerReleases(const v1::ClusterState& state,
                                 uint32_t ignored = 0);

}  // namespace paramo
