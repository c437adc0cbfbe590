// The directory `marks` of a server. It records how far `log`, `rows` and
// `meta` have got, so that an older or partial copy of one is noticed. Its name
// shares no prefix with theirs, or a pattern such as `rows*` would replace
// both.
#pragma once

#include <string>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"

namespace paramo {

// `part` is "log", "rows" or "meta".
std::string MarkPath(const std::string& data_dir, absl::string_view part);

// Returns MarkPath after creating its directory and moving the mark of an
// earlier release there.
// Errors: of the disk
absl::StatusOr<std::string> PrepareMark(const std::string& data_dir,
                                        absl::string_view part);

// Deletes the mark durably, before the part is replaced with a new one.
// Errors: of the disk
absl::Status RemoveMark(const std::string& data_dir, absl::string_view part);

}  // namespace paramo
