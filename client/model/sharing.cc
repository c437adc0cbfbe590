#include "client/model/sharing.h"

#include <algorithm>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "client/model/names.h"
#include "client/model/old_model.h"
#include "client/snapshot/results.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo::model {
namespace {

constexpr size_t kOwnStemBytesMax = 100;

bool HoldsManifest(const std::string& table) {
  return absl::EndsWith(table, kStoreSuffix) ||
         absl::EndsWith(table, kLayoutSuffix);
}

// Returns a name inside the model, as its manifest stores names.
std::string OwnName(const std::string& origin, const std::string& table,
                    int number) {
  const std::string stem = absl::StartsWith(table, origin + ".")
                               ? table
                               : absl::StrCat(origin, ".", table);
  return TableName(stem.substr(0, kOwnStemBytesMax),
                   absl::StrCat("--", number));
}

}  // namespace

TableUsers OtherUsers(const std::vector<StoredModel>& all,
                      const std::set<std::string>& acting) {
  TableUsers users;
  for (const StoredModel& model : all) {
    if (acting.contains(model.info.name)) continue;
    if (!model.owner.empty() && acting.contains(model.owner)) continue;
    for (const std::string& table : model.info.tables) {
      users[table] = model.info.name;
    }
  }
  return users;
}

absl::Status ReviewRestore(Cluster& cluster, RestorePlan& plan) {
  std::set<std::string> replaced, manifests;
  for (const RestorePlan::Step& step : plan.steps) {
    if (step.kind != "table" || step.action == "stale") continue;
    if (step.action == "replace") replaced.insert(step.name);
    if (HoldsManifest(step.name)) manifests.insert(step.name);
  }
  if (replaced.empty() || !plan.refusal.ok()) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const Catalog catalog, Catalog::Fetch(cluster));
  PARAMO_ASSIGN_OR_RETURN(const auto all, catalog.ReadAll());
  std::set<std::string> restored;
  for (const StoredModel& model : all) {
    const std::string& name = model.info.name;
    std::vector<std::string> own = FindOldTables(catalog.tables(), name);
    own.push_back(TableName(name, kStoreSuffix));
    for (const std::string& table : own) {
      if (replaced.contains(table)) restored.insert(name);
    }
    // The conversion of a restored layout replaces the model's manifest.
    if (manifests.contains(TableName(name, kLayoutSuffix))) {
      restored.insert(name);
    }
  }
  for (const auto& [table, user] : OtherUsers(all, restored)) {
    if (!replaced.contains(table)) continue;
    const std::string harm =
        absl::StrCat("the restore replaces table ", table, ", which model ",
                     Printable(user), " uses, but not the rest of that model");
    if (manifests.empty() && restored.empty()) {
      plan.warnings.push_back(harm);
      continue;
    }
    plan.refusal = client::SnapshotStatus(
        "restore",
        absl::FailedPreconditionError(
            harm +
            "; restore both models, restore under a --prefix, or use `paramo "
            "model resume`, which gives the model a table of its own"));
    break;
  }
  return absl::OkStatus();
}

absl::StatusOr<Manifest> WithOwnTables(const StoredModel& model,
                                       const Catalog& catalog,
                                       const TableUsers& shared,
                                       const TableSpecs& own,
                                       std::vector<std::string>& notices) {
  const Relocation relocation = {model.manifest.origin, model.info.name};
  const auto resolve = [&](const std::string& stored) {
    return TableName(relocation.Resolve(stored));
  };
  std::set<std::string> taken;
  for (const ModelEntry& entry : model.info.entries) taken.insert(entry.table);
  const auto is_taken = [&](const std::string& table) {
    return taken.contains(table) ||
           (catalog.tables().contains(table) && !own.contains(table));
  };
  std::map<std::string, std::string> renamed;
  for (const ModelEntry& entry : model.manifest.entries) {
    if (entry.table.empty() || renamed.contains(entry.table)) continue;
    const auto other = shared.find(resolve(entry.table));
    if (other == shared.end()) continue;
    std::string& name = renamed[entry.table];
    for (int number = 2; name.empty() || is_taken(resolve(name)); ++number) {
      name = OwnName(relocation.origin, entry.table, number);
    }
    taken.insert(resolve(name));
    notices.push_back(absl::StrCat(
        "model ", Printable(other->second), " keeps table ", other->first,
        ", and ", Printable(entry.name), " of model ",
        Printable(model.info.name), " now has its own table ", resolve(name)));
  }
  if (renamed.empty()) return model.manifest;
  return ParseManifest(WithRenamedTables(model.manifest, renamed));
}

}  // namespace paramo::model
