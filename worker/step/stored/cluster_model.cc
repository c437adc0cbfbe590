#include "worker/step/stored/cluster_model.h"

#include <algorithm>
#include <memory>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "common/routing/write_mark.h"
#include "worker/data/split/training_summary.h"
#include "worker/job/step_scale.h"
#include "worker/step/client_status.h"
#include "worker/step/job_identity.h"
#include "worker/step/job_tables.h"
#include "worker/step/stored/continuation.h"
#include "worker/step/stored/row_layout.h"
#include "worker/step/stored/schema_table.h"
#include "worker/step/stored/start_loss.h"
#include "worker/step/stored/stored_summary.h"
#include "worker/step/stored/table_rows.h"
#include "worker/step/stored/worker_manifest.h"

namespace paramo {
namespace {

constexpr char kLoadedRecord[] = "worker/loaded";
constexpr char kReplaceableRecord[] = "worker/replaceable";

void WarnOfMissingRecords(const JobFile& job) {
  LogWarning(
      "model.l2: model %s has no record of its earlier runs, so this run may "
      "shrink its weights; if table %s.model was dropped, restore the model, "
      "or train once on all of the data",
      job.table_prefix, job.table_prefix);
}

// The servers hold the keys' uses, so a worker need not keep a list of them.
void ForgetListedKeys(ExampleFormat& format) {
  if (format.earlier == nullptr) return;
  const auto& [labels, summary] = *format.earlier;
  format.earlier = std::make_shared<EarlierTraining>(
      EarlierTraining{labels,
                      {summary.files,
                       summary.sample,
                       summary.totals,
                       {},
                       summary.orders,
                       summary.trained_tests}});
}

}  // namespace

ClusterModel::ClusterModel(Cluster& cluster, const JobFile& job)
    : cluster_(&cluster), records_(RecordsOf(cluster, job)) {}

absl::StatusOr<ClusterModel> ClusterModel::Adopt(Cluster& cluster,
                                                 const std::string& file,
                                                 StoppedJob stopped,
                                                 JobFile& job) {
  ClusterModel model(cluster, job);
  model.from_file_ = !file.empty();
  model.stopped_ = stopped;
  // Asked first, because a peer creates the job and the schema before rows.
  PARAMO_ASSIGN_OR_RETURN(model.has_rows_, IsTrained(cluster, job));
  PARAMO_ASSIGN_OR_RETURN(const auto unfinished,
                          FindUnfinishedJob(cluster, stopped, job));
  // In one read, because a peer may be moving the second record to the first.
  auto summaries = model.records_.Get({kSummaryRecord, kFinalSummaryRecord});
  PARAMO_RETURN_IF_ERROR(FromClient(summaries.status()));
  if (!unfinished.has_value()) {
    PARAMO_RETURN_IF_ERROR(model.CheckMayReplaceOrContinue(job));
    model.final_version_ = (*summaries)[kFinalSummaryRecord].version;
  }
  if (model.from_file_) {
    PARAMO_ASSIGN_OR_RETURN(model.trained_, AdoptSavedModel(file, job));
  } else {
    const char* newest =
        model.final_version_ != 0 ? kFinalSummaryRecord : kSummaryRecord;
    PARAMO_RETURN_IF_ERROR(
        model.AdoptStored(job, std::move((*summaries)[newest].value)));
  }
  PARAMO_ASSIGN_OR_RETURN(const auto layout, FindStoredLayout(cluster, job));
  ModelState* saved = model.from_file_ ? &*model.trained_ : nullptr;
  PARAMO_RETURN_IF_ERROR(
      model.AddAdvice(ChooseLayout(layout, saved, job), job));
  ForgetListedKeys(job.example_format);
  return model;
}

absl::Status ClusterModel::CheckMayReplaceOrContinue(const JobFile& job) const {
  const auto found = records_.Get({"manifest", kReplaceableRecord});
  PARAMO_RETURN_IF_ERROR(FromClient(found.status()));
  if (found->contains("manifest")) {
    PARAMO_RETURN_IF_ERROR(
        CheckIsWorkerManifest(job, found->at("manifest").value));
  }
  if (from_file_ && has_rows_ && !found->contains(kReplaceableRecord)) {
    return AddAdvice(
        absl::FailedPreconditionError(absl::StrCat(
            "--load-weights would replace model ", job.table_prefix,
            ", whose last run saved no file; to continue it, omit the flag")),
        job);
  }
  return absl::OkStatus();
}

absl::Status ClusterModel::PrepareIfNewJob(const JobFile& job) const {
  // Asked again, because a peer may have created the job since Adopt.
  PARAMO_ASSIGN_OR_RETURN(const auto unfinished,
                          FindUnfinishedJob(*cluster_, stopped_, job));
  if (unfinished.has_value()) return absl::OkStatus();
  auto found =
      records_.Get({"manifest", kFinalSummaryRecord, kReplaceableRecord});
  PARAMO_RETURN_IF_ERROR(FromClient(found.status()));
  const bool has_records = !found->empty();
  const Record& last = (*found)[kFinalSummaryRecord];
  if (last.version != 0 && last.version != final_version_) {
    return absl::FailedPreconditionError(absl::StrCat(
        "a job of model ", job.table_prefix,
        " finished while this worker was reading its data; to continue that "
        "model in a new job, start the worker again"));
  }
  PARAMO_RETURN_IF_ERROR(SettleLastJob(*cluster_, job));
  const bool continues_uses = job.l2 > 0 && has_rows_ && !from_file_;
  if (!has_records) {
    if (continues_uses) WarnOfMissingRecords(job);
    return absl::OkStatus();
  }
  if (continues_uses) {
    Record earlier;
    if (last.version == 0) {
      PARAMO_ASSIGN_OR_RETURN(earlier, FetchRecord(records_, kSummaryRecord));
    }
    const Record& summary = last.version == 0 ? earlier : last;
    PARAMO_RETURN_IF_ERROR(
        Annotate(ReviewUseTags(*cluster_, job, summary.value), "model.l2"));
  }
  RecordChanges changes = {{kLoadedRecord, std::nullopt},
                           {kStartLossRecord, std::nullopt},
                           {kFinalSummaryRecord, std::nullopt}};
  if (last.version != 0) changes[kSummaryRecord] = last.value;
  if (!has_rows_) changes[kSummaryRecord] = std::nullopt;
  // If the expectation fails, a peer has done the same.
  return FromClient(
      records_.Commit(changes, {{kFinalSummaryRecord, last.version}}).status());
}

absl::Status ClusterModel::AdoptStored(JobFile& job, std::string summary) {
  if (!has_rows_) return AdoptModel(nullptr, job);
  ModelState& state = trained_.emplace();
  auto schema = FetchSchema(*cluster_, job.table_prefix);
  PARAMO_RETURN_IF_ERROR(AddAdvice(schema.status(), job));
  state.schema = *std::move(schema);
  // Only version 1 has left models without a schema.
  AdoptGradientScale(state.schema ? state.schema->job_version : 1, job);
  const ModelState with_summary = {state.schema, {}, std::move(summary)};
  return AddAdvice(AdoptModel(&with_summary, job), job);
}

absl::Status ClusterModel::AddAdvice(absl::Status status,
                                     const JobFile& job) const {
  if (!absl::IsFailedPrecondition(status)) return status;
  return absl::FailedPreconditionError(
      absl::StrCat(status.message(), "; ", AdviseNewModel(*cluster_, job)));
}

uint64_t ClusterModel::ComputeFingerprint() const {
  if (!from_file_) return 0;
  uint64_t hash = 0;
  for (const TableState& table : trained_->tables) {
    hash = Mix64(hash) + HashBytes64(table.values.data(),
                                     table.values.size() * sizeof(float));
  }
  return hash;
}

absl::Status ClusterModel::Publish(const Workload& work) const {
  const JobFile& job = work.job;
  if (trained_ && trained_->schema) {
    PARAMO_RETURN_IF_ERROR(
        AddAdvice(AdoptStatistics(*trained_->schema, work), job));
  }
  // For a trained model without a schema, it would be a guess.
  if (!trained_ || trained_->schema) {
    PARAMO_RETURN_IF_ERROR(StoreSchema(*cluster_, work));
  } else if (from_file_) {
    PARAMO_RETURN_IF_ERROR(
        DropIfPresent(*cluster_, job.table_prefix + ".schema"));
  }
  PARAMO_ASSIGN_OR_RETURN(const auto manifest,
                          MakeWorkerManifest(*cluster_, job));
  PARAMO_ASSIGN_OR_RETURN(const Record stored,
                          FetchRecord(records_, "manifest"));
  RecordChanges changes = {{kReplaceableRecord, std::nullopt}};
  if (from_file_) changes[kReplaceableRecord] = "1";
  // A new version of the manifest would restart a copy.
  if (stored.value != manifest) changes["manifest"] = manifest;
  // A worker that arrives after the final evaluation changes nothing.
  return FromClient(
      records_.Commit(changes, {{kFinalSummaryRecord, 0}}).status());
}

absl::Status ClusterModel::LoadFile(const JobFile& job) {
  if (!from_file_ || trained_->tables.empty()) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const Record loaded,
                          FetchRecord(records_, kLoadedRecord));
  std::vector<std::string> tables, marks;
  for (const SparseTable& table : job.feature_model.StoredTables()) {
    tables.push_back(job.SpecOf(table.name, tables.size()).name);
    marks.push_back(WriteMarkName(tables.back()));
  }
  if (loaded.version == 0) {
    LogInfo("loading the saved model into tables %s.*", job.table_prefix);
    // One mark stands for all tables.
    PARAMO_RETURN_IF_ERROR(MarkLoad(*cluster_, job, tables.front()));
    for (size_t t = 0; t < tables.size(); ++t) {
      TableState& rows = trained_->tables[t];
      PARAMO_RETURN_IF_ERROR(RemoveExpiredRows(*cluster_, tables[t], rows));
      PARAMO_RETURN_IF_ERROR(ReplaceTableRows(*cluster_, tables[t], rows));
    }
    // Row 0 may name a spare copy of the replaced dense layers.
    const std::string checkpoint = job.table_prefix + ".checkpoint";
    const absl::Status cleared = ReplaceTableRows(*cluster_, checkpoint, {});
    if (!absl::IsNotFound(cleared)) PARAMO_RETURN_IF_ERROR(cleared);
    PARAMO_ASSIGN_OR_RETURN(const std::string summary,
                            LoadUseTags(*cluster_, job, *trained_));
    const RecordChanges changes = {{kLoadedRecord, "1"},
                                   {kSummaryRecord, summary}};
    PARAMO_RETURN_IF_ERROR(
        FromClient(records_.Commit(changes, {{kLoadedRecord, 0}}).status()));
  }
  // Without a load, only the mark that a peer may have left is outdated.
  if (loaded.version != 0) marks.resize(1);
  PARAMO_RETURN_IF_ERROR(FromClient(cluster_->DropTables(marks)));
  trained_->tables.clear();
  std::string().swap(trained_->training_summary);
  return absl::OkStatus();
}

absl::Status MarkModelSaved(Cluster& cluster, const JobFile& job) {
  const RecordChanges changes = {{kReplaceableRecord, "1"}};
  return FromClient(RecordsOf(cluster, job).Commit(changes).status());
}

}  // namespace paramo
