// Publishes a version: takes a snapshot of the model's tables, checks that it
// holds the whole model at one step, with finite values, and adds it to the
// registry.
#include <algorithm>
#include <ranges>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/core/core.h"
#include "client/model/finite_check.h"
#include "client/model/names.h"
#include "client/model/publication.h"
#include "client/model/publish_checks.h"
#include "client/model/saved_model.h"
#include "client/model/version_operations.h"
#include "client/model/version_shapes.h"
#include "client/model/version_store.h"
#include "client/snapshot/chunk_pool.h"
#include "client/snapshot/cluster_date.h"
#include "client/snapshot/results.h"
#include "client/snapshot/snapshot_reader.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/clock/deadline.h"
#include "common/snapshot/repository.h"
#include "common/versions/retention.h"
#include "paramo/v1/manifest.pb.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo::model {
namespace {

constexpr int kPublishAttemptsMax = 4;
// In the coordinator's warning about a group, after the group's name.
constexpr char kDidNotPause[] = " did not pause";

struct LiveModel {
  ModelInfo info;
  TableInfo records;
  bool has_write_mark = false;
};

absl::StatusOr<LiveModel> FetchLiveModel(Cluster& cluster,
                                         const std::string& name) {
  PARAMO_ASSIGN_OR_RETURN(const Catalog catalog, Catalog::Open(cluster, name));
  PARAMO_ASSIGN_OR_RETURN(StoredModel model, catalog.Read(name));
  PARAMO_RETURN_IF_ERROR(model.damage);
  PARAMO_RETURN_IF_ERROR(CheckNotPart(model));
  const bool is_marked =
      !CheckWritesFinished(model.info, catalog.tables()).ok();
  return LiveModel{std::move(model.info),
                   catalog.tables().at(TableName(name, kStoreSuffix)),
                   is_marked};
}

absl::Status CheckNoTableMissing(const ModelInfo& model) {
  if (model.missing_tables.empty()) return absl::OkStatus();
  return absl::FailedPreconditionError(absl::StrCat(
      "model ", Printable(model.name), " lacks its table(s) ",
      Printable(absl::StrJoin(model.missing_tables, ", "), 800),
      "; after a drop, restore the model from a snapshot or with `paramo model "
      "resume`, or delete the model"));
}

absl::Status CheckPaused(const v1::Manifest& snapshot,
                         const std::string& group) {
  const std::string missed = absl::StrCat(" ", group, kDidNotPause);
  for (const std::string& warning : snapshot.warnings()) {
    if (!absl::StrContains(warning, missed)) continue;
    return absl::AbortedError("the workers did not finish a step in time");
  }
  return absl::OkStatus();
}

std::string ValueOfRecord(const SavedModel& saved, const std::string& name) {
  const auto found = saved.records.find(name);
  return found == saved.records.end() ? "" : found->second.value;
}

// A PyTorch run without a label has no end that anyone waits for.
bool HasUnfinishedRun(const SavedModel& saved) {
  const RunRecord run = ParseRunRecord(ValueOfRecord(saved, "run"));
  if (saved.model.manifest.worker_job.empty()) {
    const std::vector<ModelRun>& runs = saved.model.info.runs;
    return !runs.empty() && runs.back().name == run.label &&
           !runs.back().finished;
  }
  return run.phase == "unfinished" || run.is_partial;
}

// Takes one snapshot. ABORTED means that another attempt may succeed.
class PublishAttempt {
 public:
  PublishAttempt(Cluster& cluster, const versions::Registry& registry,
                 const PublishOptions& options, Date started)
      : cluster_(cluster),
        registry_(registry),
        options_(options),
        started_(started) {
    version_.snapshot = versions::MakeSnapshotName(started_.time);
    version_.metrics = options.metrics;
    version_.notes = options.notes;
  }

  absl::Status Capture(const LiveModel& model) {
    // A training loop goes on once it hears of the cut, and may add tables.
    const auto report = [this](const SnapshotProgress& progress) {
      if (progress.phase == "writing" || progress.phase == "committing") {
        ListTablesOnce(progress.attempt).IgnoreError();
      }
      return !options_.progress || options_.progress(progress);
    };
    versions::NotePublish(registry_, version_.snapshot);
    const auto created =
        CreateSnapshot(cluster_, version_.snapshot, registry_.store().url(),
                       {.tables = model.info.tables,
                        .full = options_.full,
                        .progress = report});
    if (created.status().code() == Code::kNotFound) {
      ForgetPublish(registry_, version_.snapshot).IgnoreError();
      return absl::AbortedError(created.status().message());
    }
    PARAMO_RETURN_IF_ERROR(client::ToAbsl(created.status()));
    absl::Status status = ListTablesOnce(created->attempts);
    if (status.ok()) status = Inspect(model, created->attempts);
    if (!status.ok() &&
        DeleteUnusedSnapshots(registry_, {version_}, started_).ok()) {
      ForgetPublish(registry_, version_.snapshot).IgnoreError();
    }
    return status;
  }

  // A trainer may rely on the default store, so it changes only on request.
  absl::Status RecordStore(const LiveModel& model, const std::string& url) {
    if (options_.store.empty()) return absl::OkStatus();
    PARAMO_ASSIGN_OR_RETURN(
        const std::string kept,
        WriteVersionStore(cluster_, model.info.name, model.records, url,
                          options_.make_default));
    if (kept == url) return absl::OkStatus();
    warnings_.push_back(absl::StrCat(
        "this version is in ", url, ", and the model's default store remains ",
        Printable(kept, 800),
        "; --make-default, or make_default=True in Python, changes it"));
    return absl::OkStatus();
  }

  absl::StatusOr<VersionInfo> Register() {
    PARAMO_RETURN_IF_ERROR(repository_.SetPinned(version_.snapshot, true));
    FaultPoint("client.publish.pinned");
    std::vector<versions::Version> expired;
    const auto add = [&](versions::VersionList& list) -> absl::Status {
      if (deadline_.passed()) {
        return absl::DeadlineExceededError("publishing took more than a day");
      }
      InheritDayMetrics(list);
      PARAMO_ASSIGN_OR_RETURN(version_.number, list.Add(version_));
      list.keep = options_.keep.value_or(list.keep);
      expired = list.Expire();
      return absl::OkStatus();
    };
    const auto needs_all = [this](const versions::VersionList& recent) {
      return options_.keep.value_or(recent.keep) > 0 && recent.lacks_versions();
    };
    PARAMO_ASSIGN_OR_RETURN(const auto list, registry_.Update(add, needs_all));
    FaultPoint("client.publish.registered");
    const absl::Status deleted =
        FinishPublish(registry_, version_.snapshot, list, expired, started_);
    if (!deleted.ok()) {
      warnings_.push_back(absl::StrCat("the files of old versions remain: ",
                                       deleted.message()));
    }
    VersionInfo info = DescribeVersion(registry_, list, version_);
    info.warnings = warnings_;
    return info;
  }

 private:
  // `cut` counts the coordinator's attempts.
  absl::Status ListTablesOnce(uint32_t cut) {
    if (listed_cut_ == cut) return absl::OkStatus();
    PARAMO_ASSIGN_OR_RETURN(const Catalog catalog, Catalog::Fetch(cluster_));
    tables_after_cut_ = catalog.tables();
    listed_cut_ = cut;
    return absl::OkStatus();
  }

  absl::Status Inspect(const LiveModel& model, uint32_t cut) {
    const auto snapshot = repository_.Load(version_.snapshot);
    if (absl::IsNotFound(snapshot.status())) {
      return absl::FailedPreconditionError(absl::StrCat(
          "this process does not see what the cluster wrote to ",
          registry_.store().url(), "; use a shared file system or S3"));
    }
    PARAMO_RETURN_IF_ERROR(snapshot.status());
    PARAMO_ASSIGN_OR_RETURN(const SavedModel saved,
                            ReadModelToPublish(registry_.store(), *snapshot,
                                               model.info.name, cluster_));
    PARAMO_RETURN_IF_ERROR(CheckTables(model, *snapshot, saved));
    PARAMO_ASSIGN_OR_RETURN(version_.step,
                            ReadSavedStep(registry_.store(), *snapshot, saved));
    for (const std::string& warning : snapshot->warnings()) {
      if (!absl::StrContains(warning, kDidNotPause)) {
        warnings_.push_back(warning);
      }
    }
    for (std::string& loss : cluster_.DescribeLosses(model.info.tables)) {
      warnings_.push_back(std::move(loss));
    }
    WarnOfOldBuffers(saved.model.info);
    PARAMO_RETURN_IF_ERROR(CheckWorkersSave(*snapshot, saved));
    PARAMO_ASSIGN_OR_RETURN(const auto sizes, client::Summarize(*snapshot));
    // A training loop need not wait for the rest, even after a quick snapshot.
    PARAMO_RETURN_IF_ERROR(
        client::ReportProgress(options_.progress, {.phase = "committing",
                                                   .done = sizes.rows,
                                                   .total = sizes.rows,
                                                   .attempt = cut}));
    // After that report, so that a refusal does not end a training loop.
    if (!options_.force) {
      PARAMO_RETURN_IF_ERROR(CheckNoDataLoss(cluster_, model.info));
    }
    PARAMO_ASSIGN_OR_RETURN(const auto unchecked,
                            CheckSavedValues(saved, options_.allow_non_finite));
    warnings_.insert(warnings_.end(), unchecked.begin(), unchecked.end());
    AddRunMetrics(saved);
    AddDays(saved);
    AddGateFacts(saved);
    version_.shapes_hash = HashShapes(saved.model.info);
    version_.run = saved.model.info.run;
    version_.snapshot_id = snapshot->id();
    version_.created_unix_ms = sizes.created_unix_ms;
    version_.rows = sizes.rows;
    version_.bytes = sizes.bytes;
    version_.new_bytes = sizes.new_bytes;
    return absl::OkStatus();
  }

  // Before the cut, a trainer may have added a table, or a restore may have
  // replaced the model.
  absl::Status CheckTables(const LiveModel& planned,
                           const v1::Manifest& snapshot,
                           const SavedModel& saved) {
    PARAMO_ASSIGN_OR_RETURN(
        const v1::ManifestTable* own,
        client::FindTable(snapshot, planned.records.spec.name));
    const absl::Status writes =
        CheckWritesFinished(planned.info, tables_after_cut_);
    if (planned.has_write_mark) PARAMO_RETURN_IF_ERROR(writes);
    // A write that has begun or ended meanwhile may be partly in the snapshot.
    bool changed = own->id() != planned.records.id || planned.has_write_mark ||
                   !writes.ok();
    for (const auto& table : TablesUnder(saved.model, planned.info.name)) {
      changed |= tables_after_cut_.contains(table.name) &&
                 !saved.tables.contains(table.name);
    }
    return changed ? absl::AbortedError("the model's tables changed")
                   : absl::OkStatus();
  }

  // The figures come from the snapshot, so they belong to the version's run.
  // The caller's metrics take precedence.
  void AddRunMetrics(const SavedModel& saved) {
    const auto run = saved.records.find("run");
    if (run == saved.records.end()) return;
    const RunRecord record = ParseRunRecord(run->second.value);
    // A resume removes the phase, and keeps only the id of a finished run.
    if (record.id != 0 && record.phase != "unfinished" &&
        !saved.model.manifest.worker_job.empty()) {
      version_.run_id = record.id;
      version_.day = record.day;
    }
    std::map<std::string, double> all = version_.metrics;
    all.merge(ParseRunMetrics(run->second.value));
    const auto expires = [](const ModelEntry& entry) {
      return entry.spec.has_value() && entry.spec->expire_after_seconds > 0;
    };
    if (all.size() > version_.metrics.size() &&
        std::ranges::any_of(saved.model.info.entries, expires)) {
      warnings_.emplace_back(
          "the held-out figures were measured when the job ended, and the "
          "version lacks any rows that have expired since then");
    }
    const absl::Status valid = versions::CheckAnnotations(all, "");
    if (valid.ok()) {
      version_.metrics = std::move(all);
    } else {
      warnings_.push_back(absl::StrCat(
          "the version lacks the held-out figures: ", valid.message()));
    }
  }

  // Only the registry has a day's figures on the reference rows.
  void InheritDayMetrics(const versions::VersionList& list) {
    const auto published = std::views::values(list.versions);
    const auto first = std::ranges::find(published, version_.run_id,
                                         &versions::Version::run_id);
    if (version_.day == 0 || first == published.end()) return;
    std::map<std::string, double> all = version_.metrics;
    all.insert_range((*first).metrics);
    if (versions::CheckAnnotations(all, "").ok()) {
      version_.metrics = std::move(all);
    }
  }

  void AddDays(const SavedModel& saved) {
    const versions::DayList list =
        versions::ParseDayList(ValueOfRecord(saved, versions::kDaysRecord));
    version_.day_count = list.days.size();
    version_.generation = list.generation;
    const size_t last = std::min(list.days.size(), versions::kLastDaysMax);
    version_.last_days.assign(list.days.end() - static_cast<ptrdiff_t>(last),
                              list.days.end());
    std::erase_if(version_.last_days,
                  [](const versions::Day& day) { return !day.has_digest; });
  }

  void AddGateFacts(const SavedModel& saved) {
    versions::GateFacts& facts = version_.gate;
    if (version_.run_id != 0) {
      facts = versions::DecodeGateFacts(
          ValueOfRecord(saved, versions::kGateRecord));
    }
    facts.is_unfinished = !options_.continuous && HasUnfinishedRun(saved);
    facts.training_loss = ParseRunRecord(ValueOfRecord(saved, "run")).loss;
  }

  void WarnOfOldBuffers(const ModelInfo& model) {
    const auto is_buffer = [](const ModelEntry& entry) {
      return entry.kind == "buffer" && !entry.unused;
    };
    if (model.step == version_.step ||
        std::ranges::none_of(model.entries, is_buffer)) {
      return;
    }
    warnings_.push_back(absl::StrCat(
        "the parameters are of step ", version_.step.value_or(0),
        ", but the buffers of the save at step ", model.step.value_or(0),
        "; optimizer.publish() in the training loop saves them first"));
  }

  absl::Status CheckWorkersSave(const v1::Manifest& snapshot,
                                const SavedModel& saved) {
    const ModelInfo& model = saved.model.info;
    const Manifest& manifest = saved.model.manifest;
    if (manifest.origin == model.name && !manifest.worker_job.empty()) {
      return CheckPaused(snapshot, manifest.worker_job);
    }
    if (model.dense == "external" &&
        (!model.step || model.step != version_.step)) {
      return absl::FailedPreconditionError(absl::StrCat(
          "the cluster does not have the dense layers of model ",
          Printable(model.name),
          " at the step of its tables; call optimizer.publish() on all ranks"));
    }
    if (model.dense != "allreduce") return absl::OkStatus();
    if (!saved.records.contains("replica/model")) {
      return absl::FailedPreconditionError(absl::StrCat(
          "the workers of model ", Printable(model.name),
          " have not saved it; give them checkpoint_steps=, or call "
          "optimizer.publish() in the training loop"));
    }
    const auto run = saved.records.find("run");
    if (run != saved.records.end() && HasUnsavedLoad(run->second.value)) {
      return absl::FailedPreconditionError(absl::StrCat(
          "the workers of model ", Printable(model.name),
          " have loaded other rows since they saved the dense layers; call "
          "optimizer.publish() or optimizer.checkpoint() after the load"));
    }
    return CheckOneStep(snapshot, saved);
  }

  absl::Status CheckOneStep(const v1::Manifest& snapshot,
                            const SavedModel& saved) {
    const ModelInfo& model = saved.model.info;
    const auto is_table = [](const ModelEntry& entry) {
      return entry.spec.has_value() && entry.spec->shape.empty();
    };
    if (std::ranges::none_of(model.entries, is_table)) return absl::OkStatus();
    const std::string job = JobName(model.name);
    const bool has_job =
        std::ranges::contains(snapshot.jobs(), job, &v1::ManifestJob::name);
    if (RoundsSinceSave(snapshot, saved) == 0 &&
        !MayLackSteps(ValueOfRecord(saved, "run"), has_job)) {
      return absl::OkStatus();
    }
    PARAMO_RETURN_IF_ERROR(CheckPaused(snapshot, job));
    const std::string problem =
        absl::StrCat("the workers of model ", Printable(model.name),
                     " stopped without saving, so its tables may be ahead of "
                     "its dense layers, which are of step ",
                     model.step.value_or(0));
    if (!options_.force) {
      return absl::FailedPreconditionError(absl::StrCat(
          problem,
          ". First finish the run, from a checkpoint or with keep_tables=True",
          kToForcePublish));
    }
    warnings_.push_back(problem);
    return absl::OkStatus();
  }

  Cluster& cluster_;
  const versions::Registry& registry_;
  const PublishOptions& options_;
  const SnapshotRepository repository_{registry_.store()};
  const Date started_;
  const SteadyClock clock_{};
  const Deadline deadline_{clock_, versions::kPublishTimeMax};
  std::optional<uint32_t> listed_cut_;
  TableSpecs tables_after_cut_;
  versions::Version version_;
  std::vector<std::string> warnings_;
};

}  // namespace

absl::StatusOr<std::string> FindVersionStore(Cluster& cluster,
                                             const std::string& name) {
  PARAMO_ASSIGN_OR_RETURN(const LiveModel model, FetchLiveModel(cluster, name));
  return ReadVersionStore(cluster, name, model.records);
}

absl::Status CheckMayPublish(Cluster& cluster, const std::string& name,
                             const versions::Registry& registry) {
  // The coordinator checks a request that is already cancelled, and never
  // starts it.
  v1::CreateSnapshotRequest request;
  request.set_request_id(MakeRandomId());
  request.set_name("version-check");
  request.set_url(registry.store().url());
  request.add_tables(TableName(name, kStoreSuffix));
  request.set_cancel(true);
  client::Core& core = cluster.core();
  const auto reply = core.control().CreateSnapshot(request, core.Deadline({}));
  return absl::IsPermissionDenied(reply.status()) ? reply.status()
                                                  : absl::OkStatus();
}

absl::StatusOr<VersionInfo> PublishVersion(Cluster& cluster,
                                           const std::string& name,
                                           const PublishOptions& options) {
  PARAMO_RETURN_IF_ERROR(
      versions::CheckAnnotations(options.metrics, options.notes));
  absl::Status captured;
  for (int number = 0; number < kPublishAttemptsMax; ++number) {
    PARAMO_ASSIGN_OR_RETURN(const auto model, FetchLiveModel(cluster, name));
    PARAMO_RETURN_IF_ERROR(CheckNoTableMissing(model.info));
    PARAMO_ASSIGN_OR_RETURN(const std::string url,
                            options.store.empty()
                                ? ReadVersionStore(cluster, name, model.records)
                                : NormalizeStoreUrl(options.store));
    PARAMO_ASSIGN_OR_RETURN(const auto registry,
                            versions::Registry::Open(url, name));
    PARAMO_RETURN_IF_ERROR(registry.CheckCanAdd());
    if (!options.force) {
      PARAMO_RETURN_IF_ERROR(CheckLastRun(cluster, name, registry));
    }
    FaultPoint("client.publish.planned");
    PARAMO_ASSIGN_OR_RETURN(const Date now, client::FetchClusterDate(cluster));
    PublishAttempt attempt(cluster, registry, options, now);
    captured = attempt.Capture(model);
    if (absl::IsAborted(captured)) continue;
    PARAMO_RETURN_IF_ERROR(captured);
    FaultPoint("client.publish.captured");
    PARAMO_RETURN_IF_ERROR(attempt.RecordStore(model, url));
    FaultPoint("client.publish.recorded");
    return attempt.Register();
  }
  return absl::UnavailableError(
      absl::StrCat(kPublishAttemptsMax, " attempts failed, the last because ",
                   captured.message()));
}

}  // namespace paramo::model
