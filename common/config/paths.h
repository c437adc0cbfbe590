// Checks the paths that settings name, without creating or changing anything.
//
// Each function accepts an empty path. Its errors are those of the file system,
// and begin with `setting`, such as "--data-dir".
#pragma once

#include <string>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"

namespace paramo {

absl::Status CheckCanReadFile(absl::string_view setting,
                              const std::string& file);

// The file's directory must exist and be writable.
absl::Status CheckCanWriteFile(absl::string_view setting,
                               const std::string& file);

// The directory must exist and be writable.
absl::Status CheckCanWriteDirectory(absl::string_view setting,
                                    const std::string& dir);

// The directory must be writable, or else absent below a writable one.
absl::Status CheckCanMakeDirectory(absl::string_view setting,
                                   const std::string& dir);

}  // namespace paramo
