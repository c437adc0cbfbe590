// The bytes of one registry file (docs/formats/versions.md).
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "common/versions/version_list.h"

namespace paramo::versions {

inline constexpr uint64_t kRegistryBytesMax = uint64_t{64} << 20;

// An entry of an archive's index (archive.h).
struct ArchivePage {
  std::string name;
  uint64_t versions = 0;
  uint64_t rollbacks = 0;
  uint64_t moves = 0;
};

// The files of the archive have the same format.
struct RegistryFile {
  // The random ids of the last commits, ending with that of this file.
  std::vector<uint64_t> commits;
  VersionList list;
  // The name of the archive's index, or "" if nothing was archived. Absent if
  // release 0.5.0 or an earlier one wrote the file.
  std::optional<std::string> index = "";
  // Set for a page, whose aliases may refer to versions in other files.
  bool is_page = false;
  std::vector<ArchivePage> pages = {};  // of an index, oldest first
};

std::string EncodeRegistryFile(const RegistryFile& file);

// Accepts any bytes.
// Errors: DATA_LOSS; FAILED_PRECONDITION for a newer format
absl::StatusOr<RegistryFile> DecodeRegistryFile(absl::string_view bytes);

// Puts the checksum line before `json`.
std::string SealRegistryJson(absl::string_view json);

}  // namespace paramo::versions
