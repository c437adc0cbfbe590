// The number formats in which a table can store its values.
#pragma once

#include <array>
#include <limits>
#include <string>

#include "absl/status/statusor.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/string_view.h"
#include "common/base/log.h"

namespace paramo {

struct StorageFormat {
  int id;  // enum Storage of cluster.proto
  const char* name;
  float value_max;  // the largest finite magnitude
};

inline constexpr std::array<StorageFormat, 3> kStorageFormats = {{
    {0, "f32", std::numeric_limits<float>::max()},
    {1, "f16", 65504.0F},
    {2, "bf16", 0x1.fep127F},
}};

// Errors: INVALID_ARGUMENT  there is no such format
inline absl::StatusOr<StorageFormat> FindStorageFormat(absl::string_view name) {
  for (const StorageFormat& format : kStorageFormats) {
    if (name == format.name) return format;
  }
  return absl::InvalidArgumentError(absl::StrCat(
      "storage `", Printable(name, 64), "` is unknown; use f32, f16 or bf16"));
}

// Returns the number as text for a format of a later release.
inline std::string StorageFormatName(int id) {
  for (const StorageFormat& format : kStorageFormats) {
    if (id == format.id) return format.name;
  }
  return absl::StrCat(id);
}

}  // namespace paramo
