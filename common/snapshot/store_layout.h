// The names of a store's metadata files, and access to its pending markers.
// See docs/formats/snapshot.md.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>

#include "common/blob/blob_store.h"

namespace paramo {
namespace v1 {
class PendingSnapshot;
}

std::string ManifestKey(const std::string& name);
// The inverse of ManifestKey; nothing if `key` is not that of a manifest.
std::optional<std::string> SnapshotNameOf(absl::string_view key);

std::string PendingKey(uint64_t id);

// Returns the hexadecimal number in component `index` of `key`, or 0.
uint64_t IdInKey(const std::string& key, size_t index);

// Returns the markers by id. A damaged one is empty.
absl::StatusOr<std::map<uint64_t, v1::PendingSnapshot>> LoadPending(
    BlobStore& store);

}  // namespace paramo
