// The workers of one job or group have one release, because they exchange
// messages and share records whose formats may change with any release.
#pragma once

#include <optional>
#include <string>

#include "absl/strings/string_view.h"

namespace paramo {

// Returns why a worker with the build `joiner` cannot work beside one with the
// build `member`, and the remedy. The text continues "job NAME " or
// "group NAME ". Returns nothing if their releases are equal.
std::optional<std::string> DescribeReleaseConflict(absl::string_view joiner,
                                                   absl::string_view member);

}  // namespace paramo
