#include "common/snapshot/store_layout.h"

#include <vector>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "absl/strings/strip.h"
#include "common/base/status.h"
#include "common/snapshot/manifest.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo {

std::string ManifestKey(const std::string& name) {
  return absl::StrCat("manifests/", name, ".manifest");
}

std::optional<std::string> SnapshotNameOf(absl::string_view key) {
  if (absl::ConsumePrefix(&key, "manifests/") &&
      absl::ConsumeSuffix(&key, ".manifest") && CheckSnapshotName(key).ok()) {
    return std::string(key);
  }
  return std::nullopt;
}

std::string PendingKey(uint64_t id) {
  return absl::StrCat("pending/", absl::Hex(id, absl::kZeroPad16));
}

uint64_t IdInKey(const std::string& key, size_t index) {
  const std::vector<absl::string_view> parts = absl::StrSplit(key, '/');
  uint64_t id = 0;
  return index < parts.size() && absl::SimpleHexAtoi(parts[index], &id) ? id
                                                                        : 0;
}

absl::StatusOr<std::map<uint64_t, v1::PendingSnapshot>> LoadPending(
    BlobStore& store) {
  constexpr uint64_t kPendingBytesMax = 1 << 20;
  PARAMO_ASSIGN_OR_RETURN(const auto blobs, store.List("pending"));
  std::map<uint64_t, v1::PendingSnapshot> pending;
  for (const BlobInfo& blob : blobs) {
    const uint64_t id = IdInKey(blob.key, 1);
    if (blob.key != PendingKey(id)) continue;
    const auto bytes = store.Get(blob.key, kPendingBytesMax);
    if (absl::IsNotFound(bytes.status())) continue;
    PARAMO_RETURN_IF_ERROR(bytes.status());
    if (!pending[id].ParseFromString(*bytes)) pending[id].Clear();
  }
  return pending;
}

}  // namespace paramo
