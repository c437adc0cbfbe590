// Streams the examples of a file, a folder or a glob.
#pragma once

#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/data/example.h"

namespace paramo {

// Returns the files that `pattern` names, sorted bytewise. Folders are searched
// recursively, skipping names that start with `.` or `_`.
// Errors: NOT_FOUND if there are none; those of the file system.
absl::StatusOr<std::vector<std::string>> ListDataFiles(
    const std::string& pattern);

// Passes every example of those files to `sink`.
// Errors: those of ListDataFiles, LineReader, the format's reader and `sink`.
absl::Status ReadExamples(const std::string& pattern,
                          const ExampleFormat& format, const ExampleSink& sink);

}  // namespace paramo
