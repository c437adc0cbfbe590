// The days of published versions, and what a promotion does to those of an
// alias. Errors of all functions here: those of ReadSavedVersion.
#pragma once

#include <string>
#include <vector>

#include "common/versions/registry.h"

namespace paramo::model {

// The registry has only the last days, and none of release 0.11.0.
absl::StatusOr<versions::DayList> ReadVersionDays(
    const versions::Registry& registry, const versions::Version& version,
    const std::string& name);

// Returns the versions of release 0.11.0 whose day `alias` was rolled back
// from. VersionList::rolled_back lacks those days.
std::vector<const versions::Version*> ListOldRollbacks(
    const versions::VersionList& list, const std::string& alias);

// Errors: also FAILED_PRECONDITION if `version` lacks a day of the alias's
//         version, or adds a day that was rolled back
absl::Status CheckKeepsDays(const versions::Registry& registry,
                            const versions::VersionList& list,
                            const std::string& name, const std::string& alias,
                            const versions::Version& version);

}  // namespace paramo::model
