// Shows and drops the unpublished stages under the caller's name prefix.
#pragma once

#include <string>

#include "client/cli/commands.h"

namespace paramo {
namespace v1 {
class ClusterState;
}  // namespace v1

namespace cli {

// Returns a line for `paramo status`, or nothing if there is no stage.
std::string StagesText(const ClusterFlags& flags,
                       const v1::ClusterState& state);

int RunSnapshotUnstage(const Args& args);

}  // namespace cli
}  // namespace paramo
