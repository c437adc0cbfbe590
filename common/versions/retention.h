// Names the snapshots of versions, and deletes those that no version uses.
#pragma once

#include <string>
#include <vector>

#include "absl/time/time.h"
#include "common/versions/registry.h"

namespace paramo::versions {

// A snapshot must become a version within this time of getting its name. After
// twice the time, DeleteUnusedSnapshots takes its publisher for dead.
inline constexpr absl::Duration kPublishTimeMax = absl::Hours(24);

// Returns a unique name, which includes the time.
std::string MakeSnapshotName(absl::Time now);

// Deletes the snapshots `released`, and those that killed processes left. It
// keeps those of the registry's versions, and all files that they share.
// Errors: those of Registry and SnapshotRepository::Expire
absl::Status DeleteUnusedSnapshots(const Registry& registry,
                                   const std::vector<Version>& released,
                                   absl::Time now);

}  // namespace paramo::versions
