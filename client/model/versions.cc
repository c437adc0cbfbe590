#include "paramo/versions.h"

#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "client/model/version_days.h"
#include "client/model/version_operations.h"
#include "client/model/version_shapes.h"
#include "common/base/fault_point.h"
#include "common/base/status.h"
#include "common/versions/gate.h"
#include "common/versions/retention.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo {
namespace {

using versions::AliasMove;
using versions::Registry;
using versions::VersionList;

// `command` is the operation's name on the command line.
template <typename T>
Result<T> VersionResult(const char* command, absl::StatusOr<T> result) {
  if (result.ok()) return *std::move(result);
  ErrorDetails details;
  details.message = std::string(result.status().message());
  details.action = absl::StrCat("model ", command);
  details.hint = absl::IsPermissionDenied(result.status())
                     ? "docs/operate/security.md explains who may do what"
                     : "see `paramo model versions` and docs/serve/versions.md";
  return Status(static_cast<Code>(result.status().code()), std::move(details));
}

AliasChange ChangeOf(const AliasMove& move) {
  return {.alias = move.alias,
          .action = move.action,
          .previous = move.from,
          .version = move.to,
          .unix_ms = move.unix_ms,
          .notes = move.notes};
}

absl::StatusOr<versions::Version> Find(const Registry& registry,
                                       const VersionList& recent,
                                       const std::string& reference) {
  return recent.MayLack(reference) ? registry.Resolve(reference)
                                   : recent.Find(reference);
}

absl::Status CheckVersionFiles(const Registry& registry,
                               const versions::Version& version) {
  PARAMO_ASSIGN_OR_RETURN(const auto manifest, registry.LoadManifest(version));
  for (const Chunk& chunk : AllChunks(manifest)) {
    PARAMO_RETURN_IF_ERROR(CheckChunkSize(registry.store(), chunk));
  }
  return absl::OkStatus();
}

absl::StatusOr<AliasChange> MoveAlias(
    const Registry& registry, const std::string& name,
    const AliasOptions& options, Registry::NeedsAll needs_all,
    absl::FunctionRef<absl::Status(VersionList&, AliasMove&)> change) {
  AliasMove move;
  move.alias = options.alias;
  move.notes = options.notes;
  uint64_t checked = 0;
  const auto apply = [&](VersionList& list) -> absl::Status {
    move.unix_ms = absl::ToUnixMillis(absl::Now());
    PARAMO_RETURN_IF_ERROR(change(list, move));
    if (std::exchange(checked, move.to) == move.to) return absl::OkStatus();
    FaultPoint("client.alias.chosen");
    absl::Status files = CheckVersionFiles(registry, list.versions.at(move.to));
    if (!files.ok()) {  // retention may have deleted it since the list was read
      PARAMO_RETURN_IF_ERROR(registry.Resolve(absl::StrCat(move.to)).status());
      return files;
    }
    FaultPoint("client.alias.checked");
    return absl::OkStatus();
  };
  PARAMO_ASSIGN_OR_RETURN(const VersionList list,
                          registry.Update(apply, needs_all));
  FaultPoint("client.alias.committed");
  AliasChange done = ChangeOf(move);
  // This comes last, so that it can neither delay nor prevent a rollback.
  if (move.from != 0 && move.to != 0 && move.from != move.to) {
    done.warnings = model::CompareShapes(
        registry, name, list.versions.at(move.from), list.versions.at(move.to));
  }
  return done;
}

// Returns the gate's notice.
absl::StatusOr<std::string> CheckPromotion(const Registry& registry,
                                           const VersionList& list,
                                           const std::string& name,
                                           const versions::Version& version,
                                           const AliasOptions& options) {
  const absl::StatusOr<versions::Version> present = list.Find(options.alias);
  if (options.from && *options.from != (present.ok() ? present->number : 0)) {
    return absl::AbortedError(options.alias + " has moved meanwhile");
  }
  if (!options.change_days) {
    PARAMO_RETURN_IF_ERROR(
        model::CheckKeepsDays(registry, list, name, options.alias, version));
  }
  if (options.force) return "";
  const auto verdict = versions::JudgeVersion(list, options.alias, version);
  if (verdict.refusal.empty()) return verdict.notice;
  return absl::FailedPreconditionError(
      verdict.refusal +
      "; to promote it anyway, use `paramo model promote` with --force, or "
      "force=True in Python");
}

std::vector<std::string> LabelsOfDays(const versions::Days& days) {
  std::vector<std::string> labels;
  labels.reserve(days.size());
  for (const versions::Day& day : days) labels.push_back(day.Label());
  return labels;
}

enum class Pruning { kOnce, kFromNowOn };

absl::StatusOr<std::vector<uint64_t>> PruneRegistry(const Registry& registry,
                                                    uint32_t keep,
                                                    Pruning pruning) {
  std::vector<versions::Version> expired;
  const auto expire = [&](VersionList& list) {
    const uint32_t retention = std::exchange(list.keep, keep);
    expired = list.Expire();
    if (pruning == Pruning::kOnce) list.keep = retention;
    return absl::OkStatus();
  };
  PARAMO_RETURN_IF_ERROR(registry.Update(expire).status());
  PARAMO_RETURN_IF_ERROR(
      Annotate(DeleteUnusedSnapshots(registry, expired, ReadHostDate()),
               "the versions are deleted, but their files remain"));
  std::vector<uint64_t> numbers;
  numbers.reserve(expired.size());
  for (const auto& version : expired) numbers.push_back(version.number);
  return numbers;
}

}  // namespace

VersionInfo model::DescribeVersion(const Registry& registry,
                                   const VersionList& list,
                                   const versions::Version& version) {
  VersionInfo info;
  info.number = version.number;
  info.created_unix_ms = version.created_unix_ms;
  info.step = version.step;
  info.run = version.run;
  info.days = LabelsOfDays(version.last_days);
  info.day_count = version.day_count;
  info.rows = version.rows;
  info.bytes = version.bytes;
  info.new_bytes = version.new_bytes;
  info.metrics = version.metrics;
  info.notes = version.notes;
  info.snapshot = version.snapshot;
  info.snapshot_url = registry.store().url();
  for (const auto& [alias, stack] : list.aliases) {
    if (stack.back() == version.number) info.aliases.push_back(alias);
  }
  return info;
}

inline namespace sdk {

ModelVersions::ModelVersions(std::string model, std::string store)
    : model_(std::move(model)),
      store_(std::move(store)),
      cache_(std::make_shared<versions::RegistryCache>()) {}

// An empty list would hide a misspelt model or store.
template <typename T, typename Action>
Result<T> ModelVersions::WithRegistry(const char* command,
                                      Action action) const {
  return VersionResult(command, [&]() -> absl::StatusOr<T> {
    PARAMO_ASSIGN_OR_RETURN(const Registry registry,
                            Registry::Open(store_, model_, cache_));
    PARAMO_ASSIGN_OR_RETURN(const VersionList list, registry.FetchRecent());
    PARAMO_RETURN_IF_ERROR(
        Annotate(list.Find("latest").status(), registry.store().url()));
    return action(registry, list);
  }());
}

Result<std::vector<VersionInfo>> ModelVersions::List() const {
  return WithRegistry<std::vector<VersionInfo>>(
      "versions",
      [](const Registry& registry,
         const VersionList&) -> absl::StatusOr<std::vector<VersionInfo>> {
        PARAMO_ASSIGN_OR_RETURN(const VersionList list, registry.Fetch());
        std::vector<VersionInfo> all;
        all.reserve(list.versions.size());
        for (const auto& [number, version] : list.versions) {
          all.push_back(model::DescribeVersion(registry, list, version));
        }
        return all;
      });
}

Result<VersionInfo> ModelVersions::Get(const std::string& version) const {
  const auto get = [&](const Registry& registry,
                       const VersionList& list) -> absl::StatusOr<VersionInfo> {
    PARAMO_ASSIGN_OR_RETURN(const auto found, Find(registry, list, version));
    return model::DescribeVersion(registry, list, found);
  };
  return WithRegistry<VersionInfo>("versions", get);
}

Result<std::vector<std::string>> ModelVersions::ListDays(
    const std::string& version) const {
  const auto list_days =
      [&](const Registry& registry,
          const VersionList& list) -> absl::StatusOr<std::vector<std::string>> {
    PARAMO_ASSIGN_OR_RETURN(const auto found, Find(registry, list, version));
    PARAMO_ASSIGN_OR_RETURN(const versions::DayList own,
                            model::ReadVersionDays(registry, found, model_));
    return LabelsOfDays(own.days);
  };
  return WithRegistry<std::vector<std::string>>("versions", list_days);
}

Result<std::vector<AliasChange>> ModelVersions::History() const {
  return WithRegistry<std::vector<AliasChange>>(
      "versions",
      [](const Registry& registry,
         const VersionList&) -> absl::StatusOr<std::vector<AliasChange>> {
        PARAMO_ASSIGN_OR_RETURN(const VersionList list, registry.Fetch());
        std::vector<AliasChange> changes;
        changes.reserve(list.history.size());
        for (const auto& move : list.history) changes.push_back(ChangeOf(move));
        return changes;
      });
}

Result<AliasChange> ModelVersions::Promote(const std::string& version,
                                           const AliasOptions& options) const {
  const auto promote = [&](const Registry& registry, const VersionList&) {
    std::string notice;
    const auto change = [&](VersionList& list,
                            AliasMove& move) -> absl::Status {
      if (const auto found = list.Find(version); found.ok()) {
        PARAMO_ASSIGN_OR_RETURN(
            notice, CheckPromotion(registry, list, model_, *found, options));
      }
      return list.Promote(version, move);
    };
    absl::StatusOr<AliasChange> done = MoveAlias(
        registry, model_, options,
        [&](const VersionList& recent) { return recent.MayLack(version); },
        change);
    if (done.ok()) done->notice = std::move(notice);
    return done;
  };
  return WithRegistry<AliasChange>("promote", promote);
}

Result<AliasChange> ModelVersions::Rollback(const AliasOptions& options) const {
  const auto roll_back = [&](const Registry& registry, const VersionList&) {
    // Serving processes fall back on the version before the alias's.
    const auto needs_all = [&](const VersionList& recent) {
      const auto alias = recent.aliases.find(options.alias);
      return recent.archived_rollbacks > 0 && alias != recent.aliases.end() &&
             (alias->second.size() <= 2 || options.to != 0);
    };
    return MoveAlias(registry, model_, options, needs_all,
                     [&](auto& list, auto& move) {
                       return list.RollBack(move, options.to);
                     });
  };
  return WithRegistry<AliasChange>("rollback", roll_back);
}

Result<AliasChange> ModelVersions::Unalias(const AliasOptions& options) const {
  const auto unalias = [&](const Registry& registry, const VersionList&) {
    return MoveAlias(
        registry, model_, options,
        [](const VersionList& recent) { return recent.archived_rollbacks > 0; },
        [](auto& list, auto& move) { return list.RemoveAlias(move); });
  };
  return WithRegistry<AliasChange>("unalias", unalias);
}

Result<VersionInfo> ModelVersions::Copy(
    const std::string& version, const std::string& to,
    const ProgressCallback& progress) const {
  const auto copy =
      [&](const Registry& source,
          const VersionList& list) -> absl::StatusOr<VersionInfo> {
    PARAMO_ASSIGN_OR_RETURN(const auto found, Find(source, list, version));
    PARAMO_ASSIGN_OR_RETURN(const Registry target, Registry::Open(to, model_));
    return model::CopyVersion(source, found, target, progress);
  };
  return WithRegistry<VersionInfo>("copy-version", copy);
}

Result<std::vector<uint64_t>> ModelVersions::Prune(uint32_t keep) const {
  return WithRegistry<std::vector<uint64_t>>(
      "prune", [keep](const Registry& registry, const VersionList&) {
        return PruneRegistry(registry, keep, Pruning::kOnce);
      });
}

Result<std::vector<uint64_t>> ModelVersions::Retain(uint32_t keep) const {
  return WithRegistry<std::vector<uint64_t>>(
      "retain", [keep](const Registry& registry, const VersionList&) {
        return PruneRegistry(registry, keep, Pruning::kFromNowOn);
      });
}

Result<ModelVersions> FindModelVersions(Cluster& cluster,
                                        const std::string& model) {
  const Result<std::string> store =
      VersionResult("versions", model::FindVersionStore(cluster, model));
  if (!store.ok()) return store.status();
  return ModelVersions(model, *store);
}

Result<VersionInfo> PublishModel(Cluster& cluster, const std::string& model,
                                 const PublishOptions& options) {
  return VersionResult("publish",
                       model::PublishVersion(cluster, model, options));
}

Result<VersionInfo> BranchModel(Cluster& cluster, const ModelVersions& versions,
                                const std::string& version,
                                const std::string& target,
                                const ProgressCallback& progress) {
  return BranchModel(cluster, versions, version, target, progress, {});
}

Result<VersionInfo> BranchModel(Cluster& cluster, const ModelVersions& versions,
                                const std::string& version,
                                const std::string& target,
                                const ProgressCallback& progress,
                                const LoadOptions& load) {
  return VersionResult("branch", model::LoadVersion(cluster, versions, version,
                                                    target, progress, load));
}

Result<VersionInfo> ResumeModel(Cluster& cluster, const ModelVersions& versions,
                                const std::string& version,
                                const ProgressCallback& progress) {
  return ResumeModel(cluster, versions, version, progress, {});
}

Result<VersionInfo> ResumeModel(Cluster& cluster, const ModelVersions& versions,
                                const std::string& version,
                                const ProgressCallback& progress,
                                const LoadOptions& load) {
  return VersionResult(
      "resume", model::LoadVersion(cluster, versions, version, std::nullopt,
                                   progress, load));
}

}  // namespace sdk
}  // namespace paramo
