// Names the snapshots of versions, and deletes those that no version uses.
#pragma once

#include <string>
#include <vector>

#include "absl/time/time.h"
#include "common/clock/calendar.h"
#include "common/versions/registry.h"

namespace paramo::versions {

// A snapshot must become a version within this time of getting its name. After
// twice the time, DeleteUnusedSnapshots takes its publisher for dead.
inline constexpr absl::Duration kPublishTimeMax = absl::Hours(24);

// Returns a unique name, which includes the time.
std::string MakeSnapshotName(absl::Time now);

// Returns the date of the version with the highest number, or 1970.
absl::Time DateOfNewest(const VersionList& list);

// Leaves a note that `snapshot` is about to be written, by which FinishPublish
// finds it if its publisher is killed. Without the note, `paramo model prune`
// does.
void NotePublish(const Registry& registry, const std::string& snapshot);

// Call it once the version of `snapshot` is in `list`. It is
// DeleteUnusedSnapshots, unless there is nothing to delete and the store is
// large.
absl::Status FinishPublish(const Registry& registry,
                           const std::string& snapshot, const VersionList& list,
                           const std::vector<Version>& expired, Date now);

// Removes the note of a snapshot that needs no cleaning up any more.
absl::Status ForgetPublish(const Registry& registry,
                           const std::string& snapshot);

// Deletes the snapshots `released`, and those that killed processes left. It
// keeps those of the registry's versions, and all files that they share.
// Unless `now` is agreed, a leftover must also be old by DateOfNewest.
// Errors: those of Registry and SnapshotRepository::Expire
// Cost:   lists all snapshots, and reads their manifests if it deletes any.
absl::Status DeleteUnusedSnapshots(const Registry& registry,
                                   const std::vector<Version>& released,
                                   Date now);

}  // namespace paramo::versions
