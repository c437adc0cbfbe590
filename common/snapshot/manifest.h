// Encoding and validation of snapshot manifests.
#pragma once

#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/snapshot/chunk.h"

namespace paramo {
namespace v1 {
class Manifest;
class ManifestChunk;
class ManifestLayer;
class ManifestTable;
}  // namespace v1

inline constexpr uint64_t kManifestBytesMax = uint64_t{256} << 20;

// Errors: INVALID_ARGUMENT unless `name` matches [a-z0-9][a-z0-9._-]{0,127}
// and has no "..".
absl::Status CheckSnapshotName(absl::string_view name);

// A restore loads its table number `index` under this name. `prefix` is that of
// the client's certificate.
std::string StagingTableName(absl::string_view prefix, uint64_t restore_id,
                             int index);
bool IsStagingTableName(absl::string_view name);

std::string EncodeManifest(const v1::Manifest& manifest);

// Errors: DATA_LOSS            damaged or inconsistent
//         FAILED_PRECONDITION  written in a newer format
absl::StatusOr<v1::Manifest> DecodeManifest(absl::string_view bytes);

void ToProto(const Chunk& chunk, v1::ManifestChunk* out);
std::vector<Chunk> RowChunks(const v1::ManifestTable& table,
                             const v1::ManifestLayer& layer);
std::vector<Chunk> DeletionChunks(const v1::ManifestLayer& layer);
std::vector<Chunk> AllChunks(const v1::ManifestTable& table);
std::vector<Chunk> AllChunks(const v1::Manifest& manifest);

}  // namespace paramo
