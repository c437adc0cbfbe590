#include "client/model/version_store.h"

#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "client/core/core.h"
#include "client/records/metadata.h"
#include "client/snapshot/results.h"
#include "client/snapshot/snapshot_reader.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/records.h"

namespace paramo::model {
namespace {

// A copy or a restore changes the table's id, and a rename the name.
std::string IdentityOf(Cluster& cluster, const std::string& model,
                       const TableInfo& table) {
  const uint64_t cluster_id = cluster.core().view().map()->cluster_id();
  return absl::StrCat(client::ClusterText(cluster_id), "/", table.id, "/",
                      model);
}

}  // namespace

absl::StatusOr<std::string> ReadVersionStore(Cluster& cluster,
                                             const std::string& model,
                                             const TableInfo& table) {
  auto found =
      records::Metadata::Open(cluster, table.spec.name).Get({kVersionsRecord});
  PARAMO_RETURN_IF_ERROR(client::ToAbsl(found.status()));
  const std::pair<std::string, std::string> lines =
      absl::StrSplit((*found)[kVersionsRecord].value, absl::MaxSplits('\n', 1));
  const auto& [url, identity] = lines;
  if (identity == IdentityOf(cluster, model, table)) return url;
  return absl::FailedPreconditionError(absl::StrCat(
      "model ", Printable(model),
      url.empty() ? " has no store for its versions yet"
                  : " was copied, renamed or restored from a model with "
                    "versions in ",
      Printable(url, 800),
      "; give a directory or s3://BUCKET/PREFIX as --store, or as store= in "
      "Python"));
}

absl::StatusOr<std::string> WriteVersionStore(Cluster& cluster,
                                              const std::string& model,
                                              const TableInfo& table,
                                              const std::string& url,
                                              bool replaces) {
  const Records store = records::Metadata::Open(cluster, table.spec.name);
  const std::string suffix = "\n" + IdentityOf(cluster, model, table);
  const std::string value = url + suffix;
  while (true) {
    auto found = store.Get({"manifest", kVersionsRecord});
    PARAMO_RETURN_IF_ERROR(client::ToAbsl(found.status()));
    const Record old = (*found)[kVersionsRecord];
    // A commit would create the table of a deleted model again.
    if (!found->contains("manifest") || old.value == value) return url;
    if (!replaces && old.value.ends_with(suffix)) {
      return old.value.substr(0, old.value.size() - suffix.size());
    }
    const auto committed = store.Commit({{kVersionsRecord, value}},
                                        {{kVersionsRecord, old.version}});
    PARAMO_RETURN_IF_ERROR(client::ToAbsl(committed.status()));
    if (committed->has_value()) return url;
  }
}

}  // namespace paramo::model
