#include "client/snapshot/snapshot_reader.h"

#include "absl/strings/str_cat.h"
#include "client/core/control/convert.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo::client {
namespace {

absl::StatusOr<TableSpec> SpecOf(const v1::ManifestTable& stored) {
  v1::Table table;
  *table.mutable_spec() = stored.spec();
  PARAMO_ASSIGN_OR_RETURN(TableInfo info, FromProto(table));
  if (SlotFloats(info.spec) != stored.slot_floats()) {
    return absl::DataLossError(absl::StrCat(
        "the manifest gives table ", info.spec.name, " ", stored.slot_floats(),
        " floats of optimizer state, which does not match its dim and rule"));
  }
  return std::move(info.spec);
}

}  // namespace

std::string ClusterText(uint64_t cluster_id) {
  return absl::StrCat(absl::Hex(cluster_id, absl::kZeroPad16));
}

absl::StatusOr<SnapshotInfo> Summarize(const v1::Manifest& manifest) {
  SnapshotInfo info;
  info.name = manifest.name();
  info.created_unix_ms = manifest.created_unix_ms();
  info.parent = manifest.parent();
  info.schedule = manifest.schedule();
  info.cluster = ClusterText(manifest.cluster_id());
  info.coordinator = manifest.coordinator();
  info.warnings.assign(manifest.warnings().begin(), manifest.warnings().end());
  for (const v1::ManifestJob& job : manifest.jobs()) {
    info.jobs[job.name()] = job.clock();
  }
  for (const v1::ManifestTable& table : manifest.tables()) {
    SnapshotInfo::TableEntry& entry = info.tables.emplace_back();
    PARAMO_ASSIGN_OR_RETURN(entry.spec, SpecOf(table));
    entry.rows = table.rows();
    for (const Chunk& chunk : AllChunks(table)) {
      entry.bytes += chunk.file_bytes();
      if (chunk.snapshot_id == manifest.id()) {
        info.new_bytes += chunk.file_bytes();
      }
    }
    info.rows += entry.rows;
    info.bytes += entry.bytes;
  }
  return info;
}

absl::StatusOr<const v1::ManifestTable*> FindTable(const v1::Manifest& manifest,
                                                   const std::string& name) {
  for (const v1::ManifestTable& table : manifest.tables()) {
    if (table.spec().name() == name) return &table;
  }
  return absl::NotFoundError(absl::StrCat(
      "snapshot ", manifest.name(), " has no table `", Printable(name, 128),
      "`; `paramo snapshot describe` lists its tables"));
}

void SnapshotReader::StartPhase(const char* phase,
                                const std::vector<Chunk>& chunks) {
  progress_ = {.phase = phase};
  for (const Chunk& chunk : chunks) {
    progress_.total += chunk.records * chunk.record_bytes;
  }
}

absl::Status SnapshotReader::Read(
    const std::vector<Chunk>& chunks,
    absl::FunctionRef<absl::Status(const char* record)> visit) {
  for (const Chunk& chunk : chunks) {
    const auto visit_block = [&](absl::string_view block) {
      for (size_t at = 0; at < block.size(); at += chunk.record_bytes) {
        PARAMO_RETURN_IF_ERROR(visit(&block[at]));
      }
      return Advance(block.size());
    };
    PARAMO_RETURN_IF_ERROR(ReadChunk(store_, chunk, visit_block));
  }
  return absl::OkStatus();
}

absl::Status SnapshotReader::Verify(const v1::Manifest& manifest) {
  const std::vector<Chunk> chunks = AllChunks(manifest);
  StartPhase("verifying", chunks);
  for (const Chunk& chunk : chunks) {
    PARAMO_RETURN_IF_ERROR(CheckChunkSize(store_, chunk));
    PARAMO_RETURN_IF_ERROR(Advance(0));
  }
  return Read(chunks, [](const char*) { return absl::OkStatus(); });
}

absl::Status SnapshotReader::Advance(uint64_t bytes) {
  progress_.done += bytes;
  if (!callback_ || callback_(progress_)) return absl::OkStatus();
  return absl::CancelledError("cancelled while " + progress_.phase);
}

}  // namespace paramo::client
