#include "paramo/model.h"

#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/model/catalog.h"
#include "client/model/names.h"
#include "client/model/operations.h"
#include "client/model/publication.h"
#include "client/model/sharing.h"
#include "common/base/status.h"
#include "common/snapshot/manifest.h"
#include "paramo/staging.h"

namespace paramo {
namespace {

// `command` is the operation's name on the command line.
Status ModelStatus(const char* command, const absl::Status& status) {
  if (status.ok()) return {};
  ErrorDetails details;
  details.message = std::string(status.message());
  details.action = absl::StrCat("model ", command);
  details.hint = "see `paramo model list` and docs/train/models.md";
  return {static_cast<Code>(status.code()), std::move(details)};
}

absl::StatusOr<model::StoredModel> OpenOwner(Cluster& cluster,
                                             const std::string& name) {
  PARAMO_ASSIGN_OR_RETURN(auto catalog, model::Catalog::Open(cluster, name));
  catalog.ReadAllRuns();
  return catalog.ReadOwner(name);
}

ModelInfo InfoOf(model::StoredModel model) {
  model.info.error = std::string(model.damage.message());
  model.info.json = model::DescribeAsJson(model.manifest, model.info);
  return std::move(model.info);
}

}  // namespace

inline namespace sdk {

Result<std::vector<ModelInfo>> ListModels(Cluster& cluster) {
  auto catalog = model::Catalog::Fetch(cluster);
  if (catalog.ok()) catalog->ReadAllRuns();
  auto all = catalog.ok() ? catalog->ReadAll() : catalog.status();
  if (!all.ok()) return ModelStatus("list", all.status());
  std::vector<ModelInfo> models;
  for (model::StoredModel& model : *all) {
    if (model.owner.empty()) models.push_back(InfoOf(std::move(model)));
  }
  return models;
}

Result<ModelInfo> ShowModel(Cluster& cluster, const std::string& name) {
  auto model = OpenOwner(cluster, name);
  if (model.ok() && model->info.released && model->info.name != name) {
    model = OpenOwner(cluster, model->info.name);  // may be unconverted
  }
  if (!model.ok()) return ModelStatus("show", model.status());
  return InfoOf(*std::move(model));
}

Status CopyModel(Cluster& cluster, const std::string& source,
                 const std::string& target, const CopyModelOptions& options) {
  return ModelStatus("copy", model::Copy(cluster, source, target, options));
}

Status RenameModel(Cluster& cluster, const std::string& source,
                   const std::string& target) {
  return ModelStatus("rename", model::Rename(cluster, source, target));
}

std::string MakeStagingName(const std::string& prefix,
                            const std::string& model) {
  return StagingTableName(prefix, model::MakeStagingId(model), 0);
}

Status GiveTableName(Cluster& cluster, uint32_t id, const std::string& name) {
  const model::Publication publication = {
      .tables = {{name, id}}, .jobs = {}, .overwrite = true};
  return ModelStatus("reset", model::Publish(cluster, publication));
}

Status DeleteModel(Cluster& cluster, const std::string& name) {
  return ModelStatus("delete", model::Delete(cluster, name));
}

Result<std::vector<std::string>> DescribeModelRemains(Cluster& cluster,
                                                      const std::string& name) {
  auto remains = model::DescribeRemains(cluster, name);
  if (!remains.ok()) return ModelStatus("delete", remains.status());
  return *std::move(remains);
}

Result<std::map<std::string, std::string>> FindOtherModelsTables(
    Cluster& cluster, const std::string& name) {
  const auto catalog = model::Catalog::Fetch(cluster);
  const auto all = catalog.ok() ? catalog->ReadAll() : catalog.status();
  if (!all.ok()) return ModelStatus("list", all.status());
  return model::OtherUsers(*all, {name});
}

Result<std::vector<std::string>> FindModelTables(
    Cluster& cluster, const std::vector<std::string>& models) {
  std::set<std::string> tables;
  for (const std::string& name : models) {
    const Result<ModelInfo> model = ShowModel(cluster, name);
    if (!model.ok()) return model.status();
    tables.insert(model->tables.begin(), model->tables.end());
  }
  return std::vector(tables.begin(), tables.end());
}

Status SelectModels(Cluster& cluster, const std::string& snapshot,
                    const std::string& url,
                    const std::vector<std::string>& models,
                    RestoreOptions& options) {
  options.review = [&cluster](RestorePlan& plan) {
    return ModelStatus("restore", model::ReviewRestore(cluster, plan));
  };
  // The other parts load the tables that part 0 selects.
  if (models.empty() || options.load.part > 0) return {};
  const Result<SnapshotInfo> info = DescribeSnapshot(snapshot, url);
  if (!info.ok()) return info.status();
  for (const std::string& name : models) {
    const auto found = model::FindTablesInSnapshot(cluster, *info, url, name);
    if (!found.ok()) return ModelStatus("restore", found.status());
    options.tables.insert(options.tables.end(), found->begin(), found->end());
    options.only_jobs.push_back(model::JobName(name));
  }
  return {};
}

std::vector<std::string> ModelsOf(const SnapshotInfo& snapshot) {
  model::TableSpecs tables;
  for (const SnapshotInfo::TableEntry& table : snapshot.tables) {
    tables[table.spec.name].spec = table.spec;
  }
  return model::CandidateNames(tables);
}

}  // namespace sdk
}  // namespace paramo
