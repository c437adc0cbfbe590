// Recognizes, from their first bytes, files that are not text with examples.
#pragma once

#include <optional>
#include <string>

#include "absl/strings/string_view.h"

namespace paramo {

// Enough of a file's start for the functions below.
inline constexpr size_t kFileStartBytes = 512;

// Whether InputFile would decompress the file.
bool IsCompressed(absl::string_view start);
bool IsZstd(absl::string_view start);

struct ForeignFile {
  std::string what;  // "a tar archive; extract it first"
  bool certain;      // otherwise it only explains a later error
};

std::optional<ForeignFile> RecognizeForeignFile(absl::string_view start);

}  // namespace paramo
