// Branches or resumes a model: restores a version into staging tables, and
// gives them their names in one cluster state. Like a copy, it has no job.
#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/model/erasure/late_erasures.h"
#include "client/model/former_names.h"
#include "client/model/names.h"
#include "client/model/publication.h"
#include "client/model/saved_model.h"
#include "client/model/surroundings.h"
#include "client/model/table_batch.h"
#include "client/model/version_operations.h"
#include "client/model/version_store.h"
#include "client/records/metadata.h"
#include "client/snapshot/lost_limits.h"
#include "client/snapshot/restore.h"
#include "client/snapshot/results.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo::model {
namespace {

// What the cluster has under the target's name.
struct Displaced {
  Surroundings around;
  TableSpecs tables;        // of the model, except shared ones
  std::string store;        // that the model remembers, if any
  std::string checkpoints;  // its record of that name, if any
  FormerNames former_names;
};

// The destructor drops the staging tables unless they may have been published.
class VersionLoader {
 public:
  VersionLoader(Cluster& cluster, const SavedModel& saved,
                const std::optional<std::string>& branch)
      : cluster_(cluster),
        saved_(saved),
        loaded_(saved.model),
        target_(branch.value_or(saved.model.info.name)),
        replaces_(!branch) {}

  ~VersionLoader() {
    std::vector<std::string> tables;
    tables.reserve(staged_.size());
    for (const auto& [name, staging] : staged_) tables.push_back(staging);
    DropTables(cluster_, tables).IgnoreError();
  }

  // Adds to the version's warnings.
  absl::Status Run(VersionInfo& version, const RestoreOptions& options) {
    PARAMO_ASSIGN_OR_RETURN(const Catalog before, Catalog::Fetch(cluster_));
    if (replaces_) {
      PARAMO_ASSIGN_OR_RETURN(const Displaced old, FindDisplaced(before));
      PARAMO_ASSIGN_OR_RETURN(
          loaded_.manifest,
          WithOwnTables(saved_.model, before, old.around.shared, old.tables,
                        version.warnings));
    }
    PARAMO_RETURN_IF_ERROR(Plan(before).status());
    PARAMO_RETURN_IF_ERROR(Stage(version, options));
    // Loading can take hours, in which the cluster may have changed.
    PARAMO_ASSIGN_OR_RETURN(const Catalog now, Catalog::Fetch(cluster_));
    PARAMO_ASSIGN_OR_RETURN(const Displaced old, Plan(now));
    Publication publication = {{}, old.around.jobs, replaces_};
    for (const auto& [name, staging] : staged_) {
      if (!now.tables().contains(staging)) {
        return absl::AbortedError(
            "another process has replaced or deleted the target meanwhile");
      }
      publication.tables[name] = now.tables().at(staging).id;
      if (const auto live = old.tables.find(name); live != old.tables.end()) {
        client::WarnOfLostLimits(
            live->second.spec, now.tables().at(staging).spec, version.warnings);
      }
    }
    const std::string& own = staged_.at(TableName(target_, kStoreSuffix));
    PARAMO_RETURN_IF_ERROR(WriteRecords(now.tables().at(own), version, old));
    return Swap(std::move(publication), old);
  }

 private:
  absl::StatusOr<Displaced> Plan(const Catalog& catalog) {
    PARAMO_ASSIGN_OR_RETURN(Displaced old, FindDisplaced(catalog));
    Publication publication = {{}, old.around.jobs, replaces_};
    for (const ModelTable& table : TablesUnder(loaded_, target_)) {
      const auto other = old.around.shared.find(table.name);
      if (replaces_ && other != old.around.shared.end()) {
        return absl::FailedPreconditionError(absl::StrCat(
            "model ", Printable(other->second), " also uses table ", table.name,
            "; repeat the command, or branch instead"));
      }
      const bool is_foreign = catalog.tables().contains(table.name) &&
                              !old.tables.contains(table.name);
      if (is_foreign || !publication.tables.emplace(table.name, 0).second) {
        return absl::AlreadyExistsError(absl::StrCat(
            "model ", Printable(target_), " needs the table name ", table.name,
            ", which is taken; drop that table, or branch to another name"));
      }
    }
    PARAMO_ASSIGN_OR_RETURN(const PublicationTerms terms,
                            CheckPublication(cluster_, publication));
    prefix_ = terms.staging_prefix;
    return old;
  }

  absl::StatusOr<Displaced> FindDisplaced(const Catalog& catalog) {
    if (!replaces_) PARAMO_RETURN_IF_ERROR(CheckTarget(catalog, target_));
    StoredModel model;
    model.info.name = target_;
    if (auto found = catalog.Read(target_); !absl::IsNotFound(found.status())) {
      PARAMO_ASSIGN_OR_RETURN(model, std::move(found));
      PARAMO_RETURN_IF_ERROR(CheckNotPart(model));
    }
    Displaced old;
    PARAMO_ASSIGN_OR_RETURN(old.around, Survey(catalog, model.info));
    for (const std::string& table : model.info.tables) {
      if (old.around.shared.contains(table)) continue;
      old.tables[table] = catalog.tables().at(table);
    }
    const auto own = old.tables.find(TableName(target_, kStoreSuffix));
    if (own != old.tables.end()) {
      old.store = ReadVersionStore(cluster_, target_, own->second).value_or("");
      auto found = records::Metadata::Open(cluster_, own->first)
                       .Get({kCheckpointsRecord, kFormerNamesRecord});
      if (found.ok()) {
        old.checkpoints = (*found)[kCheckpointsRecord].value;
        old.former_names.Merge((*found)[kFormerNamesRecord].value);
      }
    }
    return old;
  }

  absl::Status Stage(VersionInfo& version, RestoreOptions options) {
    const auto from = TablesUnder(saved_.model, saved_.model.info.name);
    const auto to = TablesUnder(loaded_, target_);
    client::FinalNames final_names;
    for (size_t i = 0; i < from.size(); ++i) {
      if (!saved_.tables.contains(from[i].name)) continue;
      options.tables.push_back(from[i].name);
      options.rename[from[i].name] = staged_[to[i].name] = NextStagingName();
      final_names[from[i].name] = to[i].name;
      erasures_.Add({from[i].name, staged_[to[i].name], to[i].name});
    }
    PARAMO_RETURN_IF_ERROR(erasures_.Begin());
    return client::ToAbsl(client::RestoreForRenaming(
                              cluster_, version.snapshot, version.snapshot_url,
                              options, final_names, version.warnings)
                              .status());
  }

  absl::Status WriteRecords(const TableInfo& table, const VersionInfo& version,
                            const Displaced& old) {
    if (!old.store.empty()) {
      PARAMO_RETURN_IF_ERROR(WriteVersionStore(cluster_, target_, table,
                                               old.store,
                                               /*replaces=*/true)
                                 .status());
    }
    const std::string run =
        ContinuedRun(SavedRecord("run"), saved_.model.info, version.step);
    const std::string checkpoints =
        WithUndoneCheckpoints(old.checkpoints, SavedRecord(kCheckpointsRecord),
                              version.step.value_or(0));
    // The model may have been renamed since the version was published.
    FormerNames former = old.former_names;
    former.Merge(SavedRecord(kFormerNamesRecord));
    const std::string former_names = former.Format();
    RecordChanges changes;
    if (!former_names.empty()) changes[kFormerNamesRecord] = former_names;
    if (!run.empty()) changes["run"] = run;
    if (!checkpoints.empty()) changes[kCheckpointsRecord] = checkpoints;
    if (loaded_.manifest.text != saved_.model.manifest.text) {
      changes["manifest"] = loaded_.manifest.text;
    }
    if (changes.empty()) return absl::OkStatus();
    return client::ToAbsl(records::Metadata::Open(cluster_, table.spec.name)
                              .Commit(changes)
                              .status());
  }

  std::string SavedRecord(const std::string& name) const {
    const auto found = saved_.records.find(name);
    return found == saved_.records.end() ? "" : found->second.value;
  }

  // Tables that the version lacks get staging names in the same step, so that
  // the model never adopts one.
  absl::Status Swap(Publication publication, const Displaced& old) {
    std::vector<std::string> obsolete = old.around.helpers;
    for (const auto& entry : staged_) std::erase(obsolete, entry.second);
    for (const auto& [name, table] : old.tables) {
      if (staged_.contains(name)) continue;
      publication.tables[obsolete.emplace_back(NextStagingName())] = table.id;
    }
    const absl::Status status = erasures_.Publish(std::move(publication));
    if (status.ok() || absl::IsUnavailable(status) ||
        absl::IsDeadlineExceeded(status)) {
      staged_.clear();
    }
    PARAMO_RETURN_IF_ERROR(status);
    return Annotate(DropTables(cluster_, obsolete),
                    "the version is loaded, but an obsolete table remains");
  }

  std::string NextStagingName() {
    return StagingTableName(prefix_, staging_id_, staging_count_++);
  }

  Cluster& cluster_;
  const SavedModel& saved_;
  StoredModel loaded_;  // its manifest names no table of another model
  const std::string target_;
  const bool replaces_;
  const uint64_t staging_id_ = MakeStagingId(target_);
  int staging_count_ = 0;
  std::string prefix_;                         // of the staging tables
  std::map<std::string, std::string> staged_;  // final name -> staging table
  LateErasures erasures_{cluster_};
};

}  // namespace

absl::StatusOr<VersionInfo> LoadVersion(
    Cluster& cluster, const ModelVersions& source, const std::string& reference,
    const std::optional<std::string>& branch, const ProgressCallback& progress,
    const LoadOptions& load) {
  PARAMO_ASSIGN_OR_RETURN(
      const auto registry,
      versions::Registry::Open(source.store(), source.model()));
  PARAMO_ASSIGN_OR_RETURN(const auto list, registry.FetchFor(reference));
  const auto version = list.Find(reference);
  PARAMO_RETURN_IF_ERROR(Annotate(version.status(), registry.store().url()));
  VersionInfo info = DescribeVersion(registry, list, *version);
  const RestoreOptions options = {
      .jobs = false, .progress = progress, .load = load};
  if (load.part > 0) {
    PARAMO_RETURN_IF_ERROR(client::ToAbsl(
        RestoreSnapshot(cluster, info.snapshot, info.snapshot_url, options)
            .status()));
    return info;
  }
  PARAMO_ASSIGN_OR_RETURN(const auto snapshot, registry.LoadManifest(*version));
  PARAMO_ASSIGN_OR_RETURN(
      const SavedModel saved,
      ReadSavedModel(registry.store(), snapshot, source.model()));
  PARAMO_RETURN_IF_ERROR(
      VersionLoader(cluster, saved, branch).Run(info, options));
  return info;
}

}  // namespace paramo::model
