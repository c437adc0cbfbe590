// The tables of a named stage are PREFIXstage-NAME.restoring.ID.N, where PREFIX
// is that of the client's certificate.
#pragma once

#include <cstddef>
#include <optional>
#include <string>

#include "absl/strings/string_view.h"

namespace paramo::client {

inline constexpr size_t kStageNameBytesMax = 48;

// Returns what precedes "restoring." in the names of the stage's tables.
std::string StageTablePrefix(absl::string_view prefix, absl::string_view stage);

// Returns the stage that has the table, if it is one of those under `prefix`.
std::optional<std::string> StageOfTable(absl::string_view prefix,
                                        absl::string_view table);

}  // namespace paramo::client
