#include "common/snapshot/manifest.h"

#include <algorithm>
#include <cstring>
#include <set>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/hash/crc32c.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo {
namespace {

constexpr absl::string_view kMagic = "PRMOSNAP";
constexpr absl::string_view kStagingWord = "restoring.";
constexpr uint32_t kFormat = 1;
constexpr size_t kPreludeBytes = kMagic.size() + sizeof kFormat;
// A manifest lists fewer than 2^25 chunks, so sums of sizes cannot overflow.
constexpr uint64_t kChunkBytesMax = uint64_t{1} << 36;

void AppendU32(std::string& out, uint32_t value) {
  out.append(reinterpret_cast<const char*>(&value), sizeof value);
}

uint32_t U32At(absl::string_view bytes, size_t offset) {
  uint32_t value = 0;
  std::memcpy(&value, bytes.data() + offset, sizeof value);
  return value;
}

bool IsName(absl::string_view name) {
  return !name.empty() && name.size() <= 128 && absl::ascii_isalnum(name[0]) &&
         std::all_of(name.begin(), name.end(), [](char c) {
           return absl::ascii_islower(c) || absl::ascii_isdigit(c) ||
                  c == '.' || c == '_' || c == '-';
         });
}

std::vector<Chunk> FromProto(
    const google::protobuf::RepeatedPtrField<v1::ManifestChunk>& listed,
    uint64_t snapshot_id, size_t record_bytes) {
  std::vector<Chunk> chunks;
  for (const v1::ManifestChunk& chunk : listed) {
    chunks.push_back({.snapshot_id = snapshot_id,
                      .id = chunk.id(),
                      .record_bytes = record_bytes,
                      .records = chunk.records(),
                      .crc32c = chunk.crc32c()});
  }
  return chunks;
}

void Extend(std::vector<Chunk>& chunks, const std::vector<Chunk>& more) {
  chunks.insert(chunks.end(), more.begin(), more.end());
}

absl::Status CheckContents(const v1::Manifest& manifest) {
  std::set<std::string> names;
  for (const v1::ManifestTable& table : manifest.tables()) {
    const v1::TableSpec& spec = table.spec();
    if (!IsName(spec.name()) || !names.insert(spec.name()).second) {
      return absl::DataLossError(absl::StrCat("table name `",
                                              Printable(spec.name(), 64),
                                              "` is invalid or repeated"));
    }
    if (spec.dim() == 0 || spec.dim() > kDimMax ||
        table.slot_floats() > 4 * spec.dim()) {
      return absl::DataLossError(
          absl::StrCat("table ", spec.name(), " has an invalid row size: dim ",
                       spec.dim(), ", ", table.slot_floats(), " slot floats"));
    }
    uint64_t records = 0;
    for (const v1::ManifestLayer& layer : table.layers()) {
      for (const auto& chunk : layer.rows()) records += chunk.records();
    }
    if (records < table.rows()) {
      return absl::DataLossError(
          absl::StrCat("table ", spec.name(), " has ", table.rows(),
                       " rows, but its chunks hold only ", records));
    }
  }
  std::set<std::pair<uint64_t, uint64_t>> files;
  for (const Chunk& chunk : AllChunks(manifest)) {
    if (chunk.records == 0 ||
        chunk.records > kChunkBytesMax / chunk.record_bytes) {
      return absl::DataLossError(absl::StrCat(
          chunk.key(), " has an invalid record count: ", chunk.records));
    }
    if (!files.emplace(chunk.snapshot_id, chunk.id).second) {
      return absl::DataLossError(chunk.key() + " is listed twice");
    }
  }
  return absl::OkStatus();
}

}  // namespace

absl::Status CheckSnapshotName(absl::string_view name) {
  if (IsName(name) && !absl::StrContains(name, "..")) return absl::OkStatus();
  return absl::InvalidArgumentError(absl::StrCat(
      "invalid snapshot name `", Printable(name, 64),
      "`; use 1 to 128 characters from a-z, 0-9, `.`, `_` and `-`, starting "
      "with a letter or a digit and without `..`"));
}

std::string StagingTableName(absl::string_view prefix, uint64_t restore_id,
                             int index) {
  return absl::StrCat(prefix, kStagingWord,
                      absl::Hex(restore_id, absl::kZeroPad16), ".", index);
}

bool IsStagingTableName(absl::string_view name) {
  const size_t at = name.rfind(kStagingWord);
  if (at == absl::string_view::npos) return false;
  const std::pair<absl::string_view, absl::string_view> parts =
      absl::StrSplit(name.substr(at + kStagingWord.size()), '.');
  uint64_t id = 0;
  int index = 0;
  return absl::SimpleHexAtoi(parts.first, &id) &&
         absl::SimpleAtoi(parts.second, &index) &&
         name == StagingTableName(name.substr(0, at), id, index);
}

std::string EncodeManifest(const v1::Manifest& manifest) {
  std::string bytes(kMagic);
  AppendU32(bytes, kFormat);
  manifest.AppendToString(&bytes);
  AppendU32(bytes, Crc32c(bytes.data(), bytes.size()));
  return bytes;
}

absl::StatusOr<v1::Manifest> DecodeManifest(absl::string_view bytes) {
  if (bytes.size() < kPreludeBytes + sizeof(uint32_t)) {
    return absl::DataLossError(
        absl::StrCat("the manifest is truncated at offset ", bytes.size()));
  }
  if (!absl::StartsWith(bytes, kMagic)) {
    return absl::DataLossError("no manifest signature at offset 0");
  }
  const size_t end = bytes.size() - sizeof(uint32_t);
  if (Crc32c(bytes.data(), end) != U32At(bytes, end)) {
    return absl::DataLossError(
        absl::StrCat("manifest checksum mismatch at offset ", end));
  }
  if (const uint32_t format = U32At(bytes, kMagic.size()); format != kFormat) {
    return absl::FailedPreconditionError(absl::StrCat(
        "the snapshot has format ", format, " and this version reads format ",
        kFormat, "; upgrade Paramo"));
  }
  v1::Manifest manifest;
  if (!manifest.ParseFromArray(bytes.data() + kPreludeBytes,
                               static_cast<int>(end - kPreludeBytes))) {
    return absl::DataLossError(
        absl::StrCat("malformed manifest at offset ", kPreludeBytes));
  }
  PARAMO_RETURN_IF_ERROR(CheckContents(manifest));
  return manifest;
}

void ToProto(const Chunk& chunk, v1::ManifestChunk* out) {
  out->set_id(chunk.id);
  out->set_records(chunk.records);
  out->set_crc32c(chunk.crc32c);
}

std::vector<Chunk> RowChunks(const v1::ManifestTable& table,
                             const v1::ManifestLayer& layer) {
  return FromProto(layer.rows(), layer.snapshot_id(),
                   RowRecordBytes(table.spec().dim(), table.slot_floats()));
}

std::vector<Chunk> DeletionChunks(const v1::ManifestLayer& layer) {
  return FromProto(layer.deletions(), layer.snapshot_id(),
                   kDeletionRecordBytes);
}

std::vector<Chunk> AllChunks(const v1::ManifestTable& table) {
  std::vector<Chunk> chunks;
  for (const v1::ManifestLayer& layer : table.layers()) {
    Extend(chunks, DeletionChunks(layer));
    Extend(chunks, RowChunks(table, layer));
  }
  return chunks;
}

std::vector<Chunk> AllChunks(const v1::Manifest& manifest) {
  std::vector<Chunk> chunks;
  for (const v1::ManifestTable& table : manifest.tables()) {
    Extend(chunks, AllChunks(table));
  }
  return chunks;
}

}  // namespace paramo
