// Finds a model's tables in a snapshot.
#include <utility>

#include "absl/cleanup/cleanup.h"
#include "absl/strings/str_cat.h"
#include "client/model/names.h"
#include "client/model/operations.h"
#include "client/model/publication.h"
#include "client/model/table_batch.h"
#include "client/snapshot/results.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/snapshot/manifest.h"

namespace paramo::model {

absl::StatusOr<std::vector<std::string>> FindTablesInSnapshot(
    Cluster& cluster, const SnapshotInfo& snapshot, const std::string& url,
    const std::string& name) {
  TableSpecs tables;
  for (const SnapshotInfo::TableEntry& table : snapshot.tables) {
    tables[table.spec.name].spec = table.spec;
  }
  PARAMO_ASSIGN_OR_RETURN(const PublicationTerms terms,
                          CheckPublication(cluster, {}));
  RestoreOptions options;
  options.load.allow_erased_keys = true;  // it loads only descriptions
  const uint64_t id = MakeRandomId();
  for (const char* suffix : {kStoreSuffix, kLayoutSuffix, kRunSuffix}) {
    const std::string table = TableName(name, suffix);
    if (!tables.contains(table)) continue;
    options.rename[table] = StagingTableName(
        terms.staging_prefix, id, static_cast<int>(options.tables.size()));
    options.tables.push_back(table);
  }
  const absl::Cleanup drop = [&] {
    for (const auto& [table, staging] : options.rename) {
      DropTables(cluster, {staging}).IgnoreError();
    }
  };
  if (!options.tables.empty()) {
    PARAMO_RETURN_IF_ERROR(client::ToAbsl(
        RestoreSnapshot(cluster, snapshot.name, url, options).status()));
  }
  auto model = Catalog(cluster, std::move(tables), options.rename).Read(name);
  PARAMO_RETURN_IF_ERROR(
      Annotate(model.status(), absl::StrCat("snapshot ", snapshot.name)));
  PARAMO_RETURN_IF_ERROR(model->damage);
  PARAMO_RETURN_IF_ERROR(CheckNotPart(*model));
  return std::move(model->info.tables);
}

}  // namespace paramo::model
