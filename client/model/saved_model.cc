#include "client/model/saved_model.h"

#include <algorithm>
#include <cstring>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "client/model/names.h"
#include "client/records/format.h"
#include "client/snapshot/snapshot_reader.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/model_step.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo::model {
namespace {

// The row of NAME.position with the model's step (docs/formats/position.md).
constexpr uint64_t kStepsKey = (uint64_t{1} << 24U) - 1;
constexpr size_t kStepsOffset = 2 * kBytesPerFloat;

// A table whose floats hold three bytes each.
using SavedRows = std::map<uint64_t, std::string>;

absl::StatusOr<SavedRows> ReadSavedRows(BlobStore& store,
                                        const v1::ManifestTable& table) {
  SavedRows rows;
  std::vector<float> floats(table.spec().dim());
  const auto erase = [&](const char* record) {
    uint64_t key = 0;
    std::memcpy(&key, record, sizeof key);
    rows.erase(key);
    return absl::OkStatus();
  };
  const auto assign = [&](const char* record) {
    std::memcpy(floats.data(), record + sizeof(client::RecordHeader),
                floats.size() * sizeof(float));
    std::string& bytes = rows[client::RecordHeader::Of(record).key];
    bytes.resize(floats.size() * kBytesPerFloat);
    UnpackBytes(floats, bytes);
    return absl::OkStatus();
  };
  client::SnapshotReader reader(store, nullptr);
  for (const v1::ManifestLayer& layer : table.layers()) {
    PARAMO_RETURN_IF_ERROR(reader.Read(DeletionChunks(layer), erase));
    PARAMO_RETURN_IF_ERROR(reader.Read(RowChunks(table, layer), assign));
  }
  return rows;
}

// Moves the bytes out of `rows`. Returns nothing if they are damaged.
std::optional<std::string> TakeExtent(const records::Extent& extent,
                                      SavedRows& rows) {
  if (records::RowsFor(extent.size) > rows.size()) return std::nullopt;
  std::string bytes;
  bytes.reserve(extent.size);
  for (uint64_t key = extent.key; bytes.size() < extent.size; ++key) {
    const auto row = rows.extract(key);
    if (row.empty()) return std::nullopt;
    bytes.append(row.mapped(), 0, extent.size - bytes.size());
  }
  if (records::Checksum(bytes) != extent.checksum) return std::nullopt;
  return bytes;
}

// Nothing changes in a snapshot, so its highest commit is the head.
std::optional<std::map<std::string, Record>> DecodeRecords(SavedRows rows) {
  std::map<std::string, Record> found;
  auto head = rows.lower_bound(records::kFirstChunkKey);
  if (head == rows.begin()) return found;
  --head;
  const auto commit = records::DecodeCommit(head->second, head->first);
  if (!commit) return std::nullopt;
  const auto listing = TakeExtent(commit->directory, rows);
  if (!listing) return std::nullopt;
  const auto directory = records::DecodeDirectory(*listing);
  if (!directory) return std::nullopt;
  for (const auto& [name, entry] : *directory) {
    std::optional<std::string> value = TakeExtent(entry.value, rows);
    if (!value) return std::nullopt;
    found[name] = {*std::move(value), entry.version};
  }
  return found;
}

}  // namespace

absl::StatusOr<SavedModel> ReadSavedModel(BlobStore& store,
                                          const v1::Manifest& snapshot,
                                          const std::string& name) {
  SavedModel saved;
  PARAMO_ASSIGN_OR_RETURN(const SnapshotInfo info, client::Summarize(snapshot));
  for (const SnapshotInfo::TableEntry& table : info.tables) {
    saved.tables[table.spec.name].spec = table.spec;
  }
  const std::string own = TableName(name, kStoreSuffix);
  const auto table = client::FindTable(snapshot, own);
  if (table.ok() && IsRecordStore(saved.tables.at(own).spec)) {
    PARAMO_ASSIGN_OR_RETURN(SavedRows rows, ReadSavedRows(store, **table));
    auto found = DecodeRecords(std::move(rows));
    if (!found) {
      return absl::DataLossError(absl::StrCat(
          "the records of ", own, " are damaged in snapshot ", info.name));
    }
    saved.records = *std::move(found);
  }
  if (!saved.records.contains("manifest")) {
    return absl::NotFoundError(absl::StrCat("snapshot ", info.name,
                                            " has no model ", Printable(name)));
  }
  StoredModel& model = saved.model;
  model = Catalog::Describe(saved.tables, name, saved.records);
  PARAMO_RETURN_IF_ERROR(model.damage);
  model.info.json = DescribeAsJson(model.manifest, model.info);
  return saved;
}

absl::StatusOr<std::optional<uint64_t>> ReadSavedStep(
    BlobStore& store, const v1::Manifest& snapshot, const SavedModel& saved) {
  const ModelInfo& info = saved.model.info;
  const bool has_receipts = info.dense == "servers" || info.dense == "external";
  if (!has_receipts || !info.step) return info.step;
  StepCounts counts = {*info.step, RoundsSinceSave(snapshot, saved)};
  const auto receipts =
      client::FindTable(snapshot, TableName(info.name, ".position"));
  if (receipts.ok()) {
    PARAMO_ASSIGN_OR_RETURN(SavedRows rows, ReadSavedRows(store, **receipts));
    const std::string& row = rows[kStepsKey];
    uint64_t step = 0;
    if (row.size() >= kStepsOffset + sizeof step) {
      std::memcpy(&step, &row[kStepsOffset], sizeof step);
      counts.recorded = step;
      counts.has_recorded = true;
    }
  }
  return DeriveStep(counts, StepUse::kVersion);
}

uint64_t RoundsSinceSave(const v1::Manifest& snapshot,
                         const SavedModel& saved) {
  const auto run = saved.records.find("run");
  if (run == saved.records.end()) return 0;
  const auto save = ParseSaveClock(run->second.value, saved.model.info);
  for (const v1::ManifestJob& job : snapshot.jobs()) {
    if (!save || job.name() != JobName(saved.model.info.name)) continue;
    return job.clock() - std::min(job.clock(), *save);
  }
  return 0;
}

}  // namespace paramo::model
