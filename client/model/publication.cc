#include "client/model/publication.h"

#include <set>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "client/core/core.h"
#include "client/model/names.h"
#include "client/model/old_model.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/hash/crc32c.h"
#include "common/snapshot/manifest.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo::model {
namespace {

constexpr size_t kModelNameBytesMax = 120;  // leaves room for a suffix
constexpr absl::Duration kViewPollPeriod = absl::Milliseconds(2);

v1::PublishRestoreRequest RequestOf(const Publication& publication) {
  v1::PublishRestoreRequest request;
  for (const auto& [name, id] : publication.tables) {
    v1::PublishRestoreRequest::Rename& rename = *request.add_tables();
    rename.set_name(name);
    rename.set_staging_id(id);
  }
  for (const std::string& job : publication.jobs) request.add_remove_jobs(job);
  request.set_overwrite(publication.overwrite);
  if (publication.erasure_count) {
    request.set_erasure_count(*publication.erasure_count);
  }
  return request;
}

}  // namespace

absl::StatusOr<std::vector<TableMove>> PlanMoves(const Catalog& catalog,
                                                 const StoredModel& model,
                                                 const std::string& target) {
  PARAMO_RETURN_IF_ERROR(model.damage);
  PARAMO_RETURN_IF_ERROR(CheckNotPart(model));
  PARAMO_RETURN_IF_ERROR(CheckTarget(catalog, target));
  PARAMO_RETURN_IF_ERROR(CheckWritesFinished(model.info, catalog.tables()));
  const std::vector<ModelTable> from = TablesUnder(model, model.info.name);
  const std::vector<ModelTable> to = TablesUnder(model, target);
  std::vector<TableMove> moves;
  std::set<std::string> used;
  for (size_t i = 0; i < from.size(); ++i) {
    // Also if the source lacks the table, which the new model would then adopt.
    if (catalog.tables().contains(to[i].name) ||
        !used.insert(to[i].name).second) {
      return absl::AlreadyExistsError(
          absl::StrCat("model ", target, " needs the table name ", to[i].name,
                       ", which is taken; choose another name"));
    }
    if (!catalog.Has(from[i])) continue;
    moves.push_back(
        {catalog.tables().at(from[i].name), to[i].name, to[i].role});
  }
  return moves;
}

absl::Status CheckTarget(const Catalog& catalog, const std::string& target) {
  if (!IsTableName(target) || target.size() > kModelNameBytesMax) {
    return absl::InvalidArgumentError(absl::StrCat(
        "invalid model name `", Printable(target),
        "`; use 1 to 120 characters from a-z, 0-9, `.`, `_` and `-`, starting "
        "with a letter or a digit"));
  }
  if (catalog.Has({target + kStoreSuffix, ModelTable::Role::kManifest}) ||
      !FindOldTables(catalog.tables(), target).empty()) {
    return absl::AlreadyExistsError(absl::StrCat(
        "model ", target, " already exists; delete it or choose another name"));
  }
  return absl::OkStatus();
}

absl::Status CheckNotPart(const StoredModel& model) {
  if (model.owner.empty()) return absl::OkStatus();
  return absl::FailedPreconditionError(
      absl::StrCat(Printable(model.info.name), " is an optimizer of model ",
                   Printable(model.owner), "; use that name"));
}

absl::StatusOr<PublicationTerms> CheckPublication(
    Cluster& cluster, const Publication& publication) {
  client::Core& core = cluster.core();
  v1::PublishRestoreRequest request = RequestOf(publication);
  request.set_dry_run(true);
  PARAMO_ASSIGN_OR_RETURN(const auto reply, core.control().PublishRestore(
                                                request, core.Deadline({})));
  return PublicationTerms{.staging_prefix = reply->staging_prefix()};
}

absl::Status Publish(Cluster& cluster, const Publication& publication) {
  client::Core& core = cluster.core();
  const absl::Duration timeout = core.Deadline({});
  const auto reply =
      core.control().PublishRestore(RequestOf(publication), timeout);
  if (absl::IsUnavailable(reply.status()) ||
      absl::IsDeadlineExceeded(reply.status())) {
    return Annotate(
        reply.status(),
        "the change may still take effect; see `paramo model list`");
  }
  PARAMO_RETURN_IF_ERROR(reply.status());
  const absl::Duration deadline = core.clock().Now() + timeout;
  while (core.view().map()->version() < (*reply)->state_version() &&
         core.clock().Now() < deadline) {
    absl::SleepFor(kViewPollPeriod);
  }
  return absl::OkStatus();
}

// The upper half is a checksum of the name, and the lower half is random.
uint64_t MakeStagingId(const std::string& model) {
  return uint64_t{Crc32c(model.data(), model.size())} << 32U |
         MakeRandomId() >> 32U;
}

bool IsStagingFor(const std::string& table, const std::string& model) {
  // Without the random half and the index: 8 digits and ".0".
  std::string start = StagingTableName("", MakeStagingId(model), 0);
  start.resize(start.size() - 10);
  return IsStagingTableName(table) && absl::StrContains(table, start);
}

}  // namespace paramo::model
