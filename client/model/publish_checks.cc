#include "client/model/publish_checks.h"

#include <vector>

#include "absl/strings/str_cat.h"
#include "client/model/manifest.h"
#include "client/model/names.h"
#include "client/model/version_store.h"
#include "client/records/metadata.h"
#include "client/snapshot/results.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/text/unicode.h"

namespace paramo::model {
namespace {

absl::Status CheckHasNoVersions(const std::string& model,
                                const versions::Registry& registry) {
  PARAMO_ASSIGN_OR_RETURN(const auto list, registry.FetchRecent());
  if (list.versions.empty()) return absl::OkStatus();
  const versions::Version& newest = list.versions.rbegin()->second;
  return absl::FailedPreconditionError(absl::StrCat(
      "model ", Printable(model),
      " was to resume, but began anew because the cluster did not have it, "
      "and the store has ",
      list.count(), " version(s) of it, up to number ", newest.number,
      newest.step ? absl::StrCat(" at step ", *newest.step) : "",
      ". Check the cluster's address, or run `paramo model resume ",
      Printable(model), " latest --store STORE --yes` and train again",
      kToForcePublish));
}

}  // namespace

absl::Status CheckLastRun(Cluster& cluster, const std::string& model,
                          const versions::Registry& registry) {
  auto found = records::Metadata::Open(cluster, TableName(model, kStoreSuffix))
                   .Get({"run", kVersionsRecord});
  PARAMO_RETURN_IF_ERROR(client::ToAbsl(found.status()));
  const RunRecord run = ParseRunRecord((*found)["run"].value);
  if (!run.error.empty()) {
    return absl::FailedPreconditionError(
        absl::StrCat("the last run of model ", Printable(model),
                     " has failed: ", Readable(run.error, kErrorBytesMax),
                     ". Train it again, or go back with `paramo model resume`",
                     kToForcePublish));
  }
  if (run.anew != model || found->contains(kVersionsRecord)) {
    return absl::OkStatus();
  }
  return CheckHasNoVersions(model, registry);
}

absl::Status CheckNoDataLoss(Cluster& cluster, const ModelInfo& model) {
  const std::vector<std::string> losses = cluster.DescribeLosses(model.tables);
  if (losses.empty()) return absl::OkStatus();
  return absl::FailedPreconditionError(
      absl::StrCat("model ", Printable(model.name),
                   " may be damaged: ", losses.front(), kToForcePublish));
}

}  // namespace paramo::model
