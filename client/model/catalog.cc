#include "client/model/catalog.h"

#include <algorithm>
#include <array>
#include <numeric>
#include <set>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/strings/strip.h"
#include "client/model/names.h"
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

constexpr uint32_t kReleasedDim = 1024;
constexpr uint64_t kLayoutRowsPerPull = 64;
constexpr size_t kLayoutBytesMax = size_t{64} << 20;
constexpr size_t kNamesShownMax = 20;

// Releases created their tables with exactly these settings.
bool IsReleasedTable(const TableSpecs& tables, const std::string& name) {
  const auto found = tables.find(name);
  if (found == tables.end()) return false;
  const TableSpec& spec = found->second.spec;
  return spec.dim == kReleasedDim && spec.seed == 1 && spec.shape.empty();
}

bool IsStore(const TableSpecs& tables, const std::string& name) {
  const auto found = tables.find(name);
  return found != tables.end() && IsRecordStore(found->second.spec);
}

absl::StatusOr<std::vector<float>> PullRows(Cluster& cluster,
                                            const std::string& name,
                                            uint64_t first, uint64_t count) {
  const Result<Table> table = cluster.OpenTable(name);
  PARAMO_RETURN_IF_ERROR(ToAbsl(table.status()));
  std::vector<uint64_t> keys(count);
  std::iota(keys.begin(), keys.end(), first);
  std::vector<float> values(count * kReleasedDim);
  PARAMO_RETURN_IF_ERROR(
      ToAbsl(records::Metadata::Of(*table).Pull(keys, values)));
  return values;
}

// Each float holds one byte, and a zero ends the text.
absl::StatusOr<std::string> PullLayout(Cluster& cluster,
                                       const std::string& table) {
  std::string text;
  while (text.size() < kLayoutBytesMax) {
    PARAMO_ASSIGN_OR_RETURN(const auto values,
                            PullRows(cluster, table, text.size() / kReleasedDim,
                                     kLayoutRowsPerPull));
    for (const float value : values) {
      const bool is_byte = value >= 1 && value <= 255;
      if (!is_byte) return text;
      text += static_cast<char>(static_cast<int>(value));
    }
  }
  return text;
}

absl::StatusOr<std::string> PullPhase(Cluster& cluster,
                                      const std::string& table) {
  constexpr std::array kPhases = {"unfinished", "finished", "continued",
                                  "reset"};
  PARAMO_ASSIGN_OR_RETURN(const auto row, PullRows(cluster, table, 0, 1));
  for (size_t phase = 0; phase < kPhases.size(); ++phase) {
    if (row[0] == static_cast<float>(phase)) return kPhases[phase];
  }
  return "";
}

void SetManifest(absl::StatusOr<Manifest> manifest, StoredModel& model) {
  model.damage = manifest.status();
  if (manifest.ok()) model.manifest = *std::move(manifest);
}

StoredModel FromRecords(const std::map<std::string, Record>& records) {
  StoredModel model;
  const Record& manifest = records.at("manifest");
  model.info.version = manifest.version;
  SetManifest(ParseManifest(manifest.value), model);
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
  if (!model.info.released) return tables;
  for (const char* suffix : {kReplicaSuffix, kRunSuffix, kLayoutSuffix}) {
    tables.push_back({TableName(name, suffix), Role::kManifest});
  }
  return tables;
}

std::vector<std::string> CandidateNames(const TableSpecs& tables) {
  std::set<std::string> names;
  for (const auto& [table, info] : tables) {
    for (const char* suffix : {kLayoutSuffix, kRunSuffix, kReplicaSuffix}) {
      if (absl::EndsWith(table, suffix) && IsReleasedTable(tables, table)) {
        names.emplace(absl::StripSuffix(table, suffix));
      }
    }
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
  absl::StatusOr<StoredModel> model = ReadReleased(name);
  if (absl::IsNotFound(model.status())) {
    model = ReadStore(TableName(name, kStoreSuffix));
  }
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

absl::StatusOr<StoredModel> Catalog::ReadReleased(
    const std::string& name) const {
  StoredModel model;
  model.info.released = true;
  std::string layout;
  if (const std::string table = TableName(name, kLayoutSuffix);
      IsReleasedTable(tables_, table)) {
    PARAMO_ASSIGN_OR_RETURN(layout, PullLayout(*cluster_, StandIn(table)));
  }
  if (const std::string table = TableName(name, kRunSuffix);
      IsReleasedTable(tables_, table)) {
    PARAMO_ASSIGN_OR_RETURN(model.info.phase,
                            PullPhase(*cluster_, StandIn(table)));
  } else if (layout.empty() &&
             !IsReleasedTable(tables_, TableName(name, kReplicaSuffix))) {
    return absl::NotFoundError("");
  }
  SetManifest(ParseLayout(layout, name, tables_), model);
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
  return IsStore(tables_, table.name) || IsReleasedTable(tables_, table.name);
}

const std::string& Catalog::StandIn(const std::string& table) const {
  const auto found = stand_ins_.find(table);
  return found == stand_ins_.end() ? table : found->second;
}

}  // namespace paramo::model
