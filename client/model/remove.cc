// Rename and delete, which both remove a name with everything that it owns.
#include <algorithm>

#include "absl/strings/str_cat.h"
#include "client/model/former_names.h"
#include "client/model/names.h"
#include "client/model/old_model.h"
#include "client/model/operations.h"
#include "client/model/publication.h"
#include "client/model/surroundings.h"
#include "client/model/table_batch.h"
#include "client/model/version_store.h"
#include "client/records/metadata.h"
#include "client/snapshot/results.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo::model {
namespace {

constexpr size_t kUrlBytesMax = 800;  // in a message

// Returns the model, or what a failed start or copy has left under its name.
absl::StatusOr<StoredModel> ReadForDeletion(const Catalog& catalog,
                                            const std::string& name) {
  absl::StatusOr<StoredModel> model = catalog.Read(name);
  if (model.ok() && !model->owner.empty() && catalog.Read(model->owner).ok()) {
    return CheckNotPart(*model);
  }
  if (model.ok() && absl::IsFailedPrecondition(model->damage)) {
    return model->damage;  // a newer client knows its tables
  }
  if (!absl::IsNotFound(model.status())) return model;
  StoredModel remains;
  remains.info.name = name;
  const auto is_staged = [&](const auto& table) {
    return IsStagingFor(table.first, name);
  };
  if (std::ranges::contains(CandidateNames(catalog.tables()), name) ||
      std::ranges::any_of(catalog.tables(), is_staged)) {
    return remains;
  }
  return model;
}

// A later erasure needs the old names, so they are recorded before the rename.
absl::Status RecordFormerNames(Cluster& cluster, const std::string& model,
                               const std::vector<TableMove>& moves) {
  PARAMO_ASSIGN_OR_RETURN(auto names, FormerNames::Fetch(cluster, model));
  for (const TableMove& move : moves) {
    names.AddRename(move.source.spec.name, move.target);
  }
  const std::string record = names.Format();
  const RecordChanges changes = {{kFormerNamesRecord, record}};
  return client::ToAbsl(
      records::Metadata::Open(cluster, TableName(model, kStoreSuffix))
          .Commit(changes)
          .status());
}

}  // namespace

absl::Status Rename(Cluster& cluster, const std::string& source,
                    const std::string& target) {
  PARAMO_ASSIGN_OR_RETURN(const Catalog catalog,
                          Catalog::Open(cluster, source));
  PARAMO_ASSIGN_OR_RETURN(const StoredModel model, catalog.Read(source));
  PARAMO_ASSIGN_OR_RETURN(const auto moves, PlanMoves(catalog, model, target));
  PARAMO_ASSIGN_OR_RETURN(const Surroundings around,
                          Survey(catalog, model.info));
  Publication publication = {{}, around.jobs};
  publication.jobs.push_back(JobName(target));
  for (const TableMove& move : moves) {
    const auto other = around.shared.find(move.source.spec.name);
    if (other != around.shared.end()) {
      return absl::FailedPreconditionError(
          absl::StrCat("model ", Printable(other->second), " also uses table ",
                       other->first, "; copy the model instead"));
    }
    publication.tables[move.target] = move.source.id;
  }
  PARAMO_RETURN_IF_ERROR(CheckPublication(cluster, publication).status());
  PARAMO_RETURN_IF_ERROR(RecordFormerNames(cluster, source, moves));
  PARAMO_RETURN_IF_ERROR(Publish(cluster, publication));
  return Annotate(DropTables(cluster, around.helpers),
                  "the model is renamed, but a helper table remains");
}

absl::Status Delete(Cluster& cluster, const std::string& name) {
  PARAMO_ASSIGN_OR_RETURN(const Catalog catalog, Catalog::Fetch(cluster));
  PARAMO_ASSIGN_OR_RETURN(const StoredModel model,
                          ReadForDeletion(catalog, name));
  PARAMO_ASSIGN_OR_RETURN(const Surroundings around,
                          Survey(catalog, model.info));
  const Publication removal = {{}, around.jobs};
  PARAMO_RETURN_IF_ERROR(CheckPublication(cluster, removal).status());
  PARAMO_RETURN_IF_ERROR(Publish(cluster, removal));
  // The manifest goes last, so that a repeat still finds the other tables.
  std::vector<std::vector<std::string>> batches = {around.helpers};
  for (const ModelTable& table : TablesUnder(model, name)) {
    if (!catalog.Has(table) || around.shared.contains(table.name)) continue;
    if (table.role == ModelTable::Role::kManifest) batches.emplace_back();
    batches.back().push_back(table.name);
  }
  // A damaged model can be deleted although it cannot be converted.
  batches.push_back(FindOldTables(catalog.tables(), name));
  for (const std::vector<std::string>& batch : batches) {
    PARAMO_RETURN_IF_ERROR(
        Annotate(DropTables(cluster, batch),
                 "the model may be partly deleted; delete it again"));
  }
  return absl::OkStatus();
}

absl::StatusOr<std::vector<std::string>> DescribeRemains(
    Cluster& cluster, const std::string& name) {
  PARAMO_ASSIGN_OR_RETURN(const Catalog catalog, Catalog::Fetch(cluster));
  PARAMO_ASSIGN_OR_RETURN(const StoredModel model,
                          ReadForDeletion(catalog, name));
  PARAMO_ASSIGN_OR_RETURN(const auto all, catalog.ReadAll());
  std::vector<std::string> remains;
  for (const auto& [table, user] : OtherUsers(all, {name})) {
    if (!std::ranges::contains(model.info.tables, table)) continue;
    remains.push_back(absl::StrCat("table ", table, " remains, because model ",
                                   Printable(user), " uses it"));
  }
  const auto own = catalog.tables().find(TableName(name, kStoreSuffix));
  if (own == catalog.tables().end()) return remains;
  if (const auto url = ReadVersionStore(cluster, name, own->second); url.ok()) {
    remains.push_back(
        absl::StrCat("its versions remain in ", Printable(*url, kUrlBytesMax)));
  }
  // Damaged records must not prevent the deletion.
  auto records =
      records::Metadata::Open(cluster, own->first).Get({kCheckpointsRecord});
  if (!records.ok()) return remains;
  const CheckpointStores stores =
      ParseCheckpointStores((*records)[kCheckpointsRecord].value, name);
  for (const std::string& url : stores.urls) {
    remains.push_back(absl::StrCat(
        "the snapshots of its checkpoints, ", Printable(stores.prefix, 128),
        "STEP-*, remain in ", Printable(url, kUrlBytesMax),
        "; `paramo snapshot delete` removes them"));
  }
  return remains;
}

}  // namespace paramo::model
