// What Paramo notes in a file besides its arrays: the `__metadata__` of a
// safetensors file, or the archive comment of an .npz file. Both are a JSON
// object of strings.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"

namespace paramo {

using TensorMetadata = std::map<std::string, std::string>;

// The storage of the exported table, if that is not f32.
inline constexpr char kStorageMetadataKey[] = "paramo.storage";

std::string MetadataToJson(const TensorMetadata& metadata);
// Ignores text that is not a JSON object, and values that are not strings.
TensorMetadata MetadataFromJson(absl::string_view text);

// The snapshots that a table was exported from. Names can be reused, so only
// the ids identify a snapshot.
struct ExportOrigin {
  std::string table;
  std::string snapshot;
  uint64_t snapshot_id = 0;
  std::string since;      // the base of a delta, or empty
  uint64_t since_id = 0;  // 0 unless it is a delta

  TensorMetadata ToMetadata() const;
};

// Returns nothing for a file that names no snapshot.
// Errors: DATA_LOSS  an entry is missing or malformed
absl::StatusOr<std::optional<ExportOrigin>> ReadExportOrigin(
    const TensorMetadata& metadata);

}  // namespace paramo
