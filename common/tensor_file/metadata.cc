#include "common/tensor_file/metadata.h"

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "nlohmann/json.hpp"

namespace paramo {
namespace {

using Json = nlohmann::json;

constexpr char kTableKey[] = "paramo.table";
constexpr char kSnapshotKey[] = "paramo.snapshot";
constexpr char kSnapshotIdKey[] = "paramo.snapshot_id";
constexpr char kSinceKey[] = "paramo.since";
constexpr char kSinceIdKey[] = "paramo.since_id";

constexpr size_t kNameBytesMax = 128;

absl::Status Malformed(const char* key) {
  return absl::DataLossError(
      absl::StrCat("the metadata entry ", key, " is missing or malformed"));
}

absl::StatusOr<std::string> ReadName(const TensorMetadata& metadata,
                                     const char* key) {
  const auto entry = metadata.find(key);
  if (entry == metadata.end() || entry->second.empty() ||
      entry->second.size() > kNameBytesMax ||
      Printable(entry->second, kNameBytesMax) != entry->second) {
    return Malformed(key);
  }
  return entry->second;
}

absl::StatusOr<uint64_t> ReadId(const TensorMetadata& metadata,
                                const char* key) {
  PARAMO_ASSIGN_OR_RETURN(const std::string text, ReadName(metadata, key));
  uint64_t id = 0;
  if (!absl::SimpleHexAtoi(text, &id) || id == 0) return Malformed(key);
  return id;
}

}  // namespace

std::string MetadataToJson(const TensorMetadata& metadata) {
  return Json(metadata).dump(/*indent=*/-1, ' ', /*ensure_ascii=*/true,
                             Json::error_handler_t::replace);
}

TensorMetadata MetadataFromJson(absl::string_view text) {
  const Json json = Json::parse(text.begin(), text.end(), nullptr,
                                /*allow_exceptions=*/false);
  TensorMetadata metadata;
  if (!json.is_object()) return metadata;
  for (const auto& item : json.items()) {
    if (item.value().is_string()) {
      metadata[item.key()] = item.value().get<std::string>();
    }
  }
  return metadata;
}

TensorMetadata ExportOrigin::ToMetadata() const {
  TensorMetadata metadata = {
      {kTableKey, table},
      {kSnapshotKey, snapshot},
      {kSnapshotIdKey, absl::StrFormat("%016x", snapshot_id)}};
  if (since_id != 0) {
    metadata[kSinceKey] = since;
    metadata[kSinceIdKey] = absl::StrFormat("%016x", since_id);
  }
  return metadata;
}

absl::StatusOr<std::optional<ExportOrigin>> ReadExportOrigin(
    const TensorMetadata& metadata) {
  const bool delta =
      metadata.contains(kSinceKey) || metadata.contains(kSinceIdKey);
  if (!delta && !metadata.contains(kSnapshotKey) &&
      !metadata.contains(kSnapshotIdKey)) {
    return std::optional<ExportOrigin>();
  }
  ExportOrigin origin;
  PARAMO_ASSIGN_OR_RETURN(origin.table, ReadName(metadata, kTableKey));
  PARAMO_ASSIGN_OR_RETURN(origin.snapshot, ReadName(metadata, kSnapshotKey));
  PARAMO_ASSIGN_OR_RETURN(origin.snapshot_id, ReadId(metadata, kSnapshotIdKey));
  if (delta) {
    PARAMO_ASSIGN_OR_RETURN(origin.since, ReadName(metadata, kSinceKey));
    PARAMO_ASSIGN_OR_RETURN(origin.since_id, ReadId(metadata, kSinceIdKey));
  }
  return std::optional(origin);
}

}  // namespace paramo
