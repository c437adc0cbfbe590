#include "client/model/catalog.h"

#include <algorithm>
#include <set>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/strings/strip.h"
#include "client/model/names.h"
#include "client/model/old_model.h"
#include "client/records/metadata.h"
#include "client/snapshot/results.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/routing/write_mark.h"
#include "common/snapshot/manifest.h"
#include "paramo/records.h"

namespace paramo::model {
namespace {

using client::ToAbsl;

constexpr size_t kNamesShownMax = 20;

bool IsStore(const TableSpecs& tables, const std::string& name) {
  const auto found = tables.find(name);
  return found != tables.end() && IsRecordStore(found->second.spec);
}

StoredModel FromRecords(const std::map<std::string, Record>& records) {
  StoredModel model;
  const Record& manifest = records.at("manifest");
  model.info.version = manifest.version;
  absl::StatusOr<Manifest> parsed = ParseManifest(manifest.value);
  model.damage = parsed.status();
  if (parsed.ok()) model.manifest = *std::move(parsed);
  if (records.contains("run")) ParseRun(records.at("run").value, model.info);
  if (records.contains("runs")) {
    std::vector<std::string> earlier;
    for (const std::string& name : EarlierRunRecords()) {
      if (records.contains(name)) earlier.push_back(records.at(name).value);
    }
    model.info.runs = ParseRuns(records.at("runs").value, earlier);
  }
  return model;
}

}  // namespace

std::vector<ModelTable> TablesUnder(const StoredModel& model,
                                    const std::string& name) {
  using Role = ModelTable::Role;
  const Relocation relocation = {model.manifest.origin, name};
  std::vector<ModelTable> tables;
  std::set<std::string> seen;  // tied parameters share a table
  for (const ModelEntry& entry : model.manifest.entries) {
    if (entry.table.empty() || !seen.insert(entry.table).second) continue;
    const std::string table = TableName(relocation.Resolve(entry.table));
    tables.push_back({table, Role::kParameter});
    tables.push_back({TableName(table, ".steps"), Role::kSteps});
  }
  tables.push_back({TableName(name, ".position"), Role::kParameter});
  tables.push_back({TableName(name, kStoreSuffix), Role::kManifest});
  return tables;
}

std::vector<std::string> CandidateNames(const TableSpecs& tables) {
  const std::vector<std::string> old = FindOldModels(tables);
  std::set<std::string> names(old.begin(), old.end());
  for (const auto& [table, info] : tables) {
    if (absl::EndsWith(table, kStoreSuffix) && IsRecordStore(info.spec)) {
      names.emplace(absl::StripSuffix(table, kStoreSuffix));
    }
  }
  return {names.begin(), names.end()};
}

absl::Status CheckWritesFinished(const ModelInfo& model,
                                 const TableSpecs& tables) {
  for (const std::string& table : model.tables) {
    if (tables.contains(WriteMarkName(table))) {
      return UnfinishedWriteError(table);
    }
  }
  return absl::OkStatus();
}

absl::StatusOr<Catalog> Catalog::Fetch(Cluster& cluster) {
  const auto list = cluster.ListTables();
  PARAMO_RETURN_IF_ERROR(ToAbsl(list.status()));
  TableSpecs tables;
  for (const TableInfo& table : *list) tables[table.spec.name] = table;
  return Catalog(cluster, std::move(tables));
}

absl::StatusOr<Catalog> Catalog::Open(Cluster& cluster,
                                      const std::string& name) {
  PARAMO_ASSIGN_OR_RETURN(Catalog catalog, Fetch(cluster));
  if (FindOldTables(catalog.tables(), name).empty()) return catalog;
  PARAMO_RETURN_IF_ERROR(ConvertOldModel(cluster, name));
  return Fetch(cluster);
}

Catalog::Catalog(Cluster& cluster, TableSpecs tables,
                 std::map<std::string, std::string> stand_ins)
    : cluster_(&cluster),
      tables_(std::move(tables)),
      stand_ins_(std::move(stand_ins)) {}

StoredModel Catalog::Describe(TableSpecs tables, const std::string& name,
                              const std::map<std::string, Record>& records) {
  StoredModel model = FromRecords(records);
  Catalog(std::move(tables)).Locate(name, model);
  return model;
}

absl::StatusOr<StoredModel> Catalog::Read(const std::string& name) const {
  absl::StatusOr<StoredModel> model = TryRead(name);
  if (!absl::IsNotFound(model.status())) return model;
  std::vector<std::string> names = CandidateNames(tables_);
  std::erase(names, name);
  if (names.size() > kNamesShownMax) {
    names.resize(kNamesShownMax);
    names.emplace_back("...");
  }
  return absl::NotFoundError(absl::StrCat(
      "no model is named ", Printable(name),
      names.empty() ? "; there are no models" : "; the models are ",
      absl::StrJoin(names, ", ")));
}

absl::StatusOr<StoredModel> Catalog::ReadOwner(const std::string& name) const {
  PARAMO_ASSIGN_OR_RETURN(StoredModel model, Read(name));
  if (const std::string owner = model.owner; !owner.empty()) {
    PARAMO_ASSIGN_OR_RETURN(model, Read(owner));
  }
  PARAMO_RETURN_IF_ERROR(model.damage);
  if (model.owner.empty()) return model;
  return absl::DataLossError(absl::StrCat("the owner of ", Printable(name),
                                          " is itself part of another model"));
}

absl::StatusOr<std::vector<StoredModel>> Catalog::ReadAll() const {
  std::vector<std::string> names = CandidateNames(tables_);
  // The store of a name that is no table name ends with a hash.
  for (const auto& [table, info] : tables_) {
    if (!IsRecordStore(info.spec) || absl::EndsWith(table, kStoreSuffix) ||
        !absl::StrContains(table, '-') || IsStagingTableName(table)) {
      continue;
    }
    const absl::StatusOr<StoredModel> model = ReadStore(table);
    if (model.ok() &&
        TableName(model->manifest.origin, kStoreSuffix) == table) {
      names.push_back(model->manifest.origin);
    }
  }
  std::ranges::sort(names);
  std::vector<StoredModel> models;
  for (const std::string& name : names) {
    absl::StatusOr<StoredModel> model = TryRead(name);
    if (absl::IsNotFound(model.status())) continue;
    PARAMO_ASSIGN_OR_RETURN(models.emplace_back(), std::move(model));
  }
  return models;
}

absl::StatusOr<StoredModel> Catalog::TryRead(const std::string& name) const {
  absl::StatusOr<StoredModel> model = ReadUnconverted(name);
  if (!absl::IsNotFound(model.status())) return model;
  model = ReadStore(TableName(name, kStoreSuffix));
  if (model.ok()) Locate(name, *model);
  return model;
}

absl::StatusOr<StoredModel> Catalog::ReadStore(const std::string& table) const {
  if (!IsStore(tables_, table)) return absl::NotFoundError("");
  StoredModel model;
  std::vector<std::string> names;
  if (reads_all_runs_) names = EarlierRunRecords();
  names.insert(names.end(), {"manifest", "run", "runs"});
  auto records = records::Metadata::Open(*cluster_, StandIn(table)).Get(names);
  if (records.status().code() == Code::kDataLoss) {
    model.damage = ToAbsl(records.status());
    return model;
  }
  PARAMO_RETURN_IF_ERROR(ToAbsl(records.status()));
  if (!records->contains("manifest")) return absl::NotFoundError("");
  return FromRecords(*records);
}

absl::StatusOr<StoredModel> Catalog::ReadUnconverted(
    const std::string& name) const {
  const auto records = PreviewOldModel(*cluster_, name, tables_, stand_ins_);
  if (!records.ok() && !absl::IsDataLoss(records.status())) {
    return records.status();
  }
  StoredModel model = records.ok() ? FromRecords(*records) : StoredModel();
  model.damage.Update(records.status());
  Locate(name, model);
  for (std::string& table : FindOldTables(tables_, name)) {
    model.info.tables.push_back(std::move(table));
  }
  std::ranges::sort(model.info.tables);
  return model;
}

void Catalog::Locate(const std::string& name, StoredModel& model) const {
  const Relocation relocation = {model.manifest.origin, name};
  model.damage = Annotate(model.damage, "model " + Printable(name));
  if (!model.manifest.part_of.empty()) {
    model.owner = relocation.Resolve(model.manifest.part_of);
  }
  ModelInfo& info = model.info;
  info.name = name;
  info.dense = model.manifest.dense;
  info.released = model.manifest.released;
  info.entries = model.manifest.entries;
  std::set<std::string> missing;
  for (ModelEntry& entry : info.entries) {
    if (entry.table.empty()) continue;
    entry.table = TableName(relocation.Resolve(entry.table));
    const auto found = tables_.find(entry.table);
    if (found != tables_.end()) entry.spec = found->second.spec;
    if (found == tables_.end() && !entry.unused) missing.insert(entry.table);
  }
  info.missing_tables.assign(missing.begin(), missing.end());
  std::set<std::string> existing;
  for (const ModelTable& table : TablesUnder(model, name)) {
    if (Has(table)) existing.insert(table.name);
  }
  info.tables.assign(existing.begin(), existing.end());
}

bool Catalog::Has(const ModelTable& table) const {
  if (table.role != ModelTable::Role::kManifest) {
    return tables_.contains(table.name);
  }
  return IsStore(tables_, table.name);
}

const std::string& Catalog::StandIn(const std::string& table) const {
  const auto found = stand_ins_.find(table);
  return found == stand_ins_.end() ? table : found->second;
}

}  // namespace paramo::model
