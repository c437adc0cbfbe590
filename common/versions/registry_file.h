// The bytes of one registry file (docs/formats/versions.md).
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "common/versions/version_list.h"

namespace paramo::versions {

inline constexpr uint64_t kRegistryBytesMax = uint64_t{64} << 20;

struct RegistryFile {
  // The random ids of the last commits, ending with that of this file.
  std::vector<uint64_t> commits;
  VersionList list;
};

std::string EncodeRegistryFile(const RegistryFile& file);

// Accepts any bytes.
// Errors: DATA_LOSS; FAILED_PRECONDITION for a newer format
absl::StatusOr<RegistryFile> DecodeRegistryFile(absl::string_view bytes);

// Puts the checksum line before `json`.
std::string SealRegistryJson(absl::string_view json);

}  // namespace paramo::versions
