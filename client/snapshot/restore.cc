// Restore: plan, load staging tables, publish.
#include "client/snapshot/restore.h"

#include <algorithm>
#include <cstdint>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/core/core.h"
#include "client/snapshot/cluster_date.h"
#include "client/snapshot/job_writes.h"
#include "client/snapshot/lost_settings.h"
#include "client/snapshot/quota_room.h"
#include "client/snapshot/restore_plan.h"
#include "client/snapshot/results.h"
#include "client/snapshot/snapshot_reader.h"
#include "client/snapshot/staged_load.h"
#include "common/base/fault_point.h"
#include "common/base/status.h"
#include "common/snapshot/repository.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo::client {
namespace {

constexpr absl::Duration kViewPollInterval = absl::Milliseconds(2);

// Plans and makes the step that gives the staging tables their names.
class Staging {
 public:
  Staging(Cluster& cluster, const v1::Manifest& manifest,
          const RestoreSelection& selection, const RestoreOptions& options)
      : cluster_(cluster),
        core_(cluster.core()),
        manifest_(manifest),
        selection_(selection),
        options_(options) {
    for (const v1::ManifestTable& table : manifest.tables()) {
      request_.add_tables()->set_name(table.spec().name());
    }
    *request_.mutable_jobs() = saved_jobs_ = manifest.jobs();
    request_.set_overwrite(options.overwrite);
  }

  // Compares the snapshot with the cluster as it is now. Publish follows the
  // last plan.
  absl::StatusOr<RestorePlan> Plan() {
    auto tables = cluster_.ListTables();
    PARAMO_RETURN_IF_ERROR(ToAbsl(tables.status()));
    const size_t staged = std::erase_if(*tables, [](const TableInfo& table) {
      return IsStagingTableName(table.spec.name);
    });
    PARAMO_ASSIGN_OR_RETURN(const auto jobs,
                            core_.control().ListJobs(timeout()));
    RestorePlan plan = ComputeRestorePlan(selection_, options_, *tables, *jobs,
                                          FetchJobWrites(core_, *jobs));
    if (options_.review) PARAMO_RETURN_IF_ERROR(ToAbsl(options_.review(plan)));
    request_.clear_jobs();
    for (const v1::ManifestJob& job : saved_jobs_) {
      if (LoadsJob(plan, job.name())) *request_.add_jobs() = job;
    }
    request_.clear_remove_jobs();
    for (const RestorePlan::Step& step : plan.steps) {
      if (step.action == "remove") request_.add_remove_jobs(step.name);
    }
    if (!plan.refusal.ok()) return plan;
    absl::Status accepted = AskCoordinator();
    if (absl::IsUnavailable(accepted) || absl::IsDeadlineExceeded(accepted)) {
      return accepted;
    }
    plan.refusal = SnapshotStatus(
        "restore", accepted.ok() ? CheckQuotas(staged > 0) : accepted);
    return plan;
  }

  // Plans to complete the publication of an earlier process. If that has
  // renamed all tables, workers may have trained since, so existing jobs stay
  // as they are.
  absl::Status PlanCompletion(bool is_renamed) {
    PARAMO_RETURN_IF_ERROR(Plan().status());
    request_.clear_remove_jobs();
    if (!is_renamed) return absl::OkStatus();
    PARAMO_ASSIGN_OR_RETURN(const auto live,
                            core_.control().ListJobs(timeout()));
    auto& jobs = *request_.mutable_jobs();
    for (const v1::JobReport& job : live->jobs()) {
      const auto same = [&](const v1::ManifestJob& saved) {
        return saved.name() == job.spec().name();
      };
      jobs.erase(std::remove_if(jobs.begin(), jobs.end(), same), jobs.end());
    }
    return absl::OkStatus();
  }

  // `ids` are those of the staging tables, in the manifest's order.
  absl::Status Publish(const std::vector<uint32_t>& ids, StagedLoad& load,
                       const ErasedRows& erased) {
    request_.set_erasure_count(erased.erasure_count());
    erased.NameSource(erased.ListAliases(manifest_), request_);
    for (int i = 0; i < request_.tables_size(); ++i) {
      request_.mutable_tables(i)->set_staging_id(ids[i]);
    }
    const auto reply = core_.control().PublishRestore(request_, timeout());
    if (absl::IsUnavailable(reply.status()) ||
        absl::IsDeadlineExceeded(reply.status())) {
      load.Keep();
      return Annotate(reply.status(),
                      "the restore may still take effect; check `paramo table "
                      "list` for tables named *restoring.*");
    }
    PARAMO_RETURN_IF_ERROR(reply.status());
    load.Keep();
    // OpenTable resolves names in this client's copy of the cluster state.
    const absl::Duration deadline = core_.clock().Now() + timeout();
    while (core_.view().map()->version() < (*reply)->state_version() &&
           core_.clock().Now() < deadline) {
      absl::SleepFor(kViewPollInterval);
    }
    FaultPoint("client.restore.published");
    return Annotate(load.Finish(),
                    "the tables are restored; repeat the command to remove "
                    "the stage");
  }

 private:
  absl::Duration timeout() const { return core_.Deadline({}); }

  // The servers enforce quotas in any case, so a failed listing is no error.
  absl::Status CheckQuotas(bool has_stage) {
    const auto quotas = core_.control().ListQuotas(timeout());
    if (!quotas.ok()) return absl::OkStatus();
    return CheckQuotaRoom(manifest_, **quotas, has_stage);
  }

  absl::Status AskCoordinator() {
    v1::PublishRestoreRequest dry_run = request_;
    dry_run.set_dry_run(true);
    return core_.control().PublishRestore(dry_run, timeout()).status();
  }

  google::protobuf::RepeatedPtrField<v1::ManifestJob> saved_jobs_;
  Cluster& cluster_;
  Core& core_;
  const v1::Manifest& manifest_;
  const RestoreSelection& selection_;
  const RestoreOptions& options_;
  v1::PublishRestoreRequest request_;
};

// The limits stay set, because they tell a reader that the table may have lost
// rows before the snapshot, such as that of a padding key.
void RaiseRowLimits(v1::Manifest& manifest) {
  for (v1::ManifestTable& table : *manifest.mutable_tables()) {
    v1::TableSpec& spec = *table.mutable_spec();
    if (spec.expire_after_seconds() > 0) {
      spec.set_expire_after_seconds(INT32_MAX);  // 68 years
    }
    if (spec.max_rows() > 0) spec.set_max_rows(INT64_MAX);
  }
}

absl::StatusOr<SnapshotInfo> Restore(Cluster& cluster, const std::string& name,
                                     const std::string& url,
                                     const RestoreOptions& options,
                                     const FinalNames& final_names,
                                     std::vector<std::string>& gaps) {
  PARAMO_RETURN_IF_ERROR(CheckLoadOptions(options));
  PARAMO_ASSIGN_OR_RETURN(const auto store, OpenBlobStore(url));
  PARAMO_ASSIGN_OR_RETURN(v1::Manifest manifest,
                          SnapshotRepository(*store).Load(name));
  if (options.keep_rows) RaiseRowLimits(manifest);
  PARAMO_ASSIGN_OR_RETURN(const Date now, FetchClusterDate(cluster));
  ErasedRows erased(cluster, *store, manifest, final_names,
                    options.load.allow_erased_keys);
  if (!options.keep_rows) erased.RequireOrigin();
  StagedLoad load(cluster, *store, options, erased, now.time);
  PARAMO_RETURN_IF_ERROR(load.Start());
  if (options.load.part > 0) {
    PARAMO_RETURN_IF_ERROR(load.Assist(manifest));
    return Summarize(manifest);
  }
  PARAMO_ASSIGN_OR_RETURN(const RestoreSelection selection,
                          SelectForRestore(options, manifest));
  Staging staging(cluster, manifest, selection, options);
  PARAMO_ASSIGN_OR_RETURN(SnapshotInfo info, Summarize(manifest));
  PARAMO_ASSIGN_OR_RETURN(const auto renamed, load.FindRenamed(manifest));
  if (renamed) {
    PARAMO_RETURN_IF_ERROR(erased.RepeatAfterErasures([&] {
      PARAMO_RETURN_IF_ERROR(load.DeleteErased(manifest, renamed->ids));
      PARAMO_RETURN_IF_ERROR(staging.PlanCompletion(renamed->all));
      return staging.Publish(renamed->ids, load, erased);
    }));
    info.warnings.emplace_back(
        "an interrupted restore had published the stage; no rows were changed");
    return info;
  }
  PARAMO_ASSIGN_OR_RETURN(RestorePlan plan, staging.Plan());
  PARAMO_RETURN_IF_ERROR(ToAbsl(plan.refusal));
  // A refusal must leave an earlier stage as it is.
  const std::vector<TableAliases> names = erased.ListAliases(manifest);
  PARAMO_ASSIGN_OR_RETURN(const auto erased_keys, erased.Fetch(names));
  for (size_t i = 0; i < names.size(); ++i) {
    if (erased_keys[i].empty()) continue;
    info.warnings.push_back(
        absl::StrCat("left out the keys of ", names[i][0],
                     " that were erased after the snapshot"));
  }
  PARAMO_ASSIGN_OR_RETURN(const auto ids, load.Load(manifest));
  gaps.append_range(erased.warnings());
  for (std::string& warning : load.WarnOfOtherStages()) {
    info.warnings.push_back(std::move(warning));
  }
  if (!options.publish) return info;
  PARAMO_RETURN_IF_ERROR(erased.RepeatAfterErasures([&]() -> absl::Status {
    PARAMO_RETURN_IF_ERROR(load.DeleteErased(manifest, ids));
    FaultPoint("client.restore.swept");
    // Loading can take hours, in which jobs may have started.
    PARAMO_ASSIGN_OR_RETURN(plan, staging.Plan());
    PARAMO_RETURN_IF_ERROR(ToAbsl(plan.refusal));
    return staging.Publish(ids, load, erased);
  }));
  info.warnings.insert(info.warnings.end(), plan.warnings.begin(),
                       plan.warnings.end());
  std::erase_if(info.jobs,
                [&](const auto& job) { return !LoadsJob(plan, job.first); });
  for (const RestorePlan::Step& step : plan.steps) {
    if (step.action != "remove") continue;
    info.warnings.push_back(absl::StrCat("removed job ", step.name));
  }
  for (std::string& warning :
       WarnOfLostSettings(cluster.core(), manifest, options)) {
    info.warnings.push_back(std::move(warning));
  }
  return info;
}

absl::StatusOr<RestorePlan> DryRun(Cluster& cluster, const std::string& name,
                                   const std::string& url,
                                   const RestoreOptions& options) {
  PARAMO_RETURN_IF_ERROR(CheckLoadOptions(options));
  PARAMO_ASSIGN_OR_RETURN(const auto store, OpenBlobStore(url));
  PARAMO_ASSIGN_OR_RETURN(v1::Manifest manifest,
                          SnapshotRepository(*store).Load(name));
  ErasedRows erased(cluster, *store, manifest, {},
                    options.load.allow_erased_keys);
  if (!options.keep_rows) erased.RequireOrigin();
  PARAMO_ASSIGN_OR_RETURN(const RestoreSelection selection,
                          SelectForRestore(options, manifest));
  PARAMO_ASSIGN_OR_RETURN(
      RestorePlan plan, Staging(cluster, manifest, selection, options).Plan());
  if (plan.refusal.ok()) {
    plan.refusal = SnapshotStatus(
        "restore", erased.Fetch(erased.ListAliases(manifest)).status());
    plan.warnings.append_range(erased.warnings());
  }
  plan.warnings.insert(plan.warnings.begin(), manifest.warnings().begin(),
                       manifest.warnings().end());
  const uint64_t own_id = cluster.core().view().map()->cluster_id();
  if (manifest.cluster_id() != own_id) {
    plan.warnings.push_back(absl::StrCat(
        "the snapshot was taken by cluster ", selection.stored.cluster,
        ", and this is cluster ", ClusterText(own_id)));
  }
  for (std::string& warning :
       WarnOfLostSettings(cluster.core(), manifest, options)) {
    plan.warnings.push_back(std::move(warning));
  }
  return plan;
}

}  // namespace

Result<SnapshotInfo> RestoreForRenaming(Cluster& cluster,
                                        const std::string& name,
                                        const std::string& url,
                                        const RestoreOptions& options,
                                        const FinalNames& final_names,
                                        std::vector<std::string>& warnings) {
  return SnapshotResult(
      "restore", Restore(cluster, name, url, options, final_names, warnings));
}

}  // namespace paramo::client

namespace paramo {
inline namespace sdk {

Result<SnapshotInfo> RestoreSnapshot(Cluster& cluster, const std::string& name,
                                     const std::string& url,
                                     const RestoreOptions& options) {
  std::vector<std::string> gaps;
  auto info = client::RestoreForRenaming(cluster, name, url, options, {}, gaps);
  if (info.ok()) info->warnings.append_range(gaps);
  return info;
}

Result<RestorePlan> PlanRestore(Cluster& cluster, const std::string& name,
                                const std::string& url,
                                const RestoreOptions& options) {
  return client::SnapshotResult("restore",
                                client::DryRun(cluster, name, url, options));
}

}  // namespace sdk
}  // namespace paramo
