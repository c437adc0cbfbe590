#include "client/model/saved_model.h"

#include <algorithm>
#include <cstring>
#include <functional>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/model/names.h"
#include "client/model/saved_records.h"
#include "client/records/metadata.h"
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

// Selects what a publish checks or copies into the registry.
bool IsInspected(const std::string& record) {
  return record == "manifest" || record == "run" || record == "runs" ||
         record == versions::kDaysRecord || record == versions::kGateRecord ||
         record == "replica/model" || record.starts_with("value/");
}

absl::StatusOr<SavedModel> ReadModelRecords(
    BlobStore& store, const v1::Manifest& snapshot, const std::string& name,
    absl::FunctionRef<bool(const std::string&)> is_wanted,
    const records::ByteRows* live) {
  SavedModel saved;
  PARAMO_ASSIGN_OR_RETURN(const SnapshotInfo info, client::Summarize(snapshot));
  for (const SnapshotInfo::TableEntry& table : info.tables) {
    saved.tables[table.spec.name].spec = table.spec;
  }
  const std::string own = TableName(name, kStoreSuffix);
  const auto table = client::FindTable(snapshot, own);
  if (table.ok() && IsRecordStore(saved.tables.at(own).spec)) {
    PARAMO_ASSIGN_OR_RETURN(auto found,
                            ReadSavedRecords(store, **table, is_wanted, live));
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

}  // namespace

absl::StatusOr<SavedModel> ReadSavedModel(BlobStore& store,
                                          const v1::Manifest& snapshot,
                                          const std::string& name) {
  const auto all = [](const std::string&) { return true; };
  return ReadModelRecords(store, snapshot, name, all, nullptr);
}

absl::StatusOr<SavedModel> ReadSavedVersion(const versions::Registry& registry,
                                            const versions::Version& version,
                                            const std::string& name) {
  PARAMO_ASSIGN_OR_RETURN(const auto snapshot, registry.LoadManifest(version));
  return ReadSavedModel(registry.store(), snapshot, name);
}

absl::StatusOr<SavedModel> ReadModelToPublish(BlobStore& store,
                                              const v1::Manifest& snapshot,
                                              const std::string& name,
                                              Cluster& cluster) {
  Result<Table> table = cluster.OpenTable(TableName(name, kStoreSuffix));
  if (table.ok()) table = records::Metadata::Of(*table);
  const std::function<bool()> never_cancelled;
  std::optional<records::ByteRows> live;
  if (table.ok()) live.emplace(cluster, *table, never_cancelled);
  return ReadModelRecords(store, snapshot, name, IsInspected,
                          live ? &*live : nullptr);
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
    PARAMO_ASSIGN_OR_RETURN(const std::string row,
                            SavedRows(store, **receipts).Find(kStepsKey));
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
