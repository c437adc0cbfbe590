#include "worker/step/stored/stored_summary.h"

#include <algorithm>
#include <cmath>
#include <utility>
#include <vector>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "worker/step/client_status.h"
#include "worker/step/stored/run_record.h"
#include "worker/step/stored/survey_table.h"
#include "worker/step/stored/use_tags.h"
#include "worker/step/uses/count_uses.h"
#include "worker/step/uses/released_uses.h"
#include "worker/step/uses/undo_tags.h"

namespace paramo {
namespace {

// Exists from the first step of a job with model.l2 until its end, and has
// the salt of its lists.
constexpr char kTaggingRecord[] = "worker/tagging";

// The same for all workers and restarts of a job.
uint64_t ComputeSalt(const Job& job, const TrainingSummary& summary) {
  const std::string text =
      job.spec().definition +
      EncodeTrainingSummary(
          {summary.files, summary.sample, summary.totals, {}});
  return HashBytes64(text.data(), text.size());
}

// A damaged record gives a salt without lists.
uint64_t SaltOf(const Record& mark) {
  uint64_t salt = 0;
  return absl::SimpleAtoi(mark.value, &salt) ? salt : 0;
}

void WarnOfUnfinishedUses(const JobFile& job) {
  LogWarning(
      "model.l2: model %s was copied or published during a job, or has lost "
      "that job's table of uses. The keys that the job had trained keep its "
      "uses, and count twice if the same data is trained again; for exact "
      "counts, continue from a finished model, or train once on all of the "
      "data",
      job.table_prefix);
}

absl::Status UndoAbandonedJob(Cluster& cluster, const JobFile& job) {
  const Records records = RecordsOf(cluster, job);
  auto found = records.Get({kTaggingRecord, kFinalSummaryRecord});
  PARAMO_RETURN_IF_ERROR(FromClient(found.status()));
  const Record mark = (*found)[kTaggingRecord];
  if (mark.version == 0) return absl::OkStatus();
  // A job that release 0.9.0 ended has both records, and its tags are final.
  const absl::Status undone = found->contains(kFinalSummaryRecord)
                                  ? absl::OkStatus()
                                  : UndoStoredTags(cluster, job, SaltOf(mark));
  if (absl::IsNotFound(undone)) {
    PARAMO_ASSIGN_OR_RETURN(const bool is_set,
                            IsStillSet(records, kTaggingRecord, mark));
    if (is_set && job.l2 > 0 && UseTags::Open(cluster, job).ok()) {
      WarnOfUnfinishedUses(job);
    }
  } else {
    PARAMO_RETURN_IF_ERROR(undone);
  }
  const RecordChanges changes = {{kTaggingRecord, std::nullopt}};
  return FromClient(
      records.Commit(changes, {{kTaggingRecord, mark.version}}).status());
}

absl::StatusOr<std::unique_ptr<StepUses>> CountAndBeginTagging(
    Cluster& cluster, const Workload& work, Job& job,
    const std::atomic<bool>& stop, const UseTags& keys,
    const ReleasedUses& released) {
  const TrainingSummary& summary = released.summary();
  const Records records = RecordsOf(cluster, work.job);
  const auto found = records.List("worker/");
  PARAMO_RETURN_IF_ERROR(FromClient(found.status()));
  const uint64_t salt = ComputeSalt(job, summary);
  PARAMO_ASSIGN_OR_RETURN(const Record mark,
                          FetchRecord(records, kTaggingRecord));
  const bool has_begun = mark.version != 0 && SaltOf(mark) == salt;
  PARAMO_ASSIGN_OR_RETURN(const auto lists,
                          UseLists::Create(cluster, work.job, salt));
  if (has_begun && absl::IsNotFound(lists.FetchPlan().status())) {
    WarnOfUnfinishedUses(work.job);
  }
  const bool has_tags = summary.totals.examples > 0;
  PARAMO_ASSIGN_OR_RETURN(
      const UsePlan plan,
      CountUses({work, job, stop, lists, keys, released, has_tags}));
  if (!has_begun) {
    // If an expectation fails, a peer has set the mark or ended the job.
    const auto marked = records.Commit(
        {{kTaggingRecord, absl::StrCat(salt)}},
        {{kTaggingRecord, mark.version}, {kFinalSummaryRecord, 0}});
    PARAMO_RETURN_IF_ERROR(FromClient(marked.status()));
  }
  auto uses =
      std::make_unique<StepUses>(cluster, work, keys.weights(), lists, plan);
  // The tags already have the uses of a finished job.
  if (found->contains(kFinalSummaryRecord)) uses->LeaveTags();
  return uses;
}

}  // namespace

Records RecordsOf(Cluster& cluster, const JobFile& job) {
  return {cluster, job.table_prefix + ".model"};
}

absl::StatusOr<Record> FetchRecord(const Records& records, const char* name) {
  auto found = records.Get({name});
  PARAMO_RETURN_IF_ERROR(FromClient(found.status()));
  return std::move((*found)[name]);
}

absl::StatusOr<bool> IsStillSet(const Records& records, const char* name,
                                const Record& mark) {
  PARAMO_ASSIGN_OR_RETURN(const Record later, FetchRecord(records, name));
  return later.version == mark.version;
}

absl::Status SettleLastJob(Cluster& cluster, const JobFile& job) {
  PARAMO_RETURN_IF_ERROR(DropReleasedUses(cluster, job));
  PARAMO_RETURN_IF_ERROR(UndoAbandonedJob(cluster, job));
  return UseLists::Drop(cluster, job);
}

absl::Status ReviewUseTags(Cluster& cluster, const JobFile& job,
                           const std::string& record) {
  PARAMO_ASSIGN_OR_RETURN(const auto summary, DecodeTrainingSummary(record));
  if (record.empty() || !summary.keys.empty()) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const auto stored, UseTags::Open(cluster, job));
  PARAMO_ASSIGN_OR_RETURN(const bool is_empty, stored.IsEmpty());
  // A run without model.l2 ends the summary, but leaves the tags.
  if (summary.totals.examples == 0) {
    return is_empty ? absl::OkStatus() : stored.Clear();
  }
  if (is_empty) {
    LogWarning(
        "model.l2: the rows of model %s have lost their counts of uses, so "
        "this run may shrink their weights; an import does that. Restore the "
        "model, or train once on all of the data",
        job.table_prefix);
  }
  return absl::OkStatus();
}

absl::StatusOr<std::string> LoadUseTags(Cluster& cluster, const JobFile& job,
                                        const ModelState& file) {
  PARAMO_ASSIGN_OR_RETURN(TrainingSummary summary,
                          DecodeTrainingSummary(file.training_summary));
  if (job.l2 == 0 && summary.keys.empty()) return file.training_summary;
  const std::vector<uint64_t>& rows = file.tables[kWeightTable].keys;
  std::vector<TrainingSummary::Key> keys(rows.size());
  std::ranges::transform(rows, keys.begin(),
                         [&](uint64_t key) { return summary.Find(key); });
  PARAMO_ASSIGN_OR_RETURN(const auto stored, UseTags::Open(cluster, job));
  PARAMO_RETURN_IF_ERROR(stored.Store(keys));
  summary.keys.clear();
  return EncodeTrainingSummary(summary);
}

absl::StatusOr<std::unique_ptr<StepUses>> StartUses(
    Cluster& cluster, const Workload& work, Job& job,
    const std::atomic<bool>& stop) {
  if (work.job.l2 == 0) return nullptr;
  // Until it has joined, a peer may still drop the counts of the previous job.
  PARAMO_RETURN_IF_ERROR(AwaitJobStart(job, stop));
  PARAMO_ASSIGN_OR_RETURN(const auto keys, UseTags::Open(cluster, work.job));
  PARAMO_ASSIGN_OR_RETURN(const auto released,
                          ReleasedUses::Open(cluster, work.job, keys));
  std::unique_ptr<StepUses> uses;
  if (work.files.mode != RunFiles::Mode::kRepeat) {
    PARAMO_ASSIGN_OR_RETURN(
        uses, CountAndBeginTagging(cluster, work, job, stop, keys, released));
  }
  PARAMO_RETURN_IF_ERROR(released.Remove());
  return uses;
}

absl::Status StoreFinalSummary(Cluster& cluster, const Workload& work,
                               StepUses* uses, const std::string& summary,
                               const Evaluation& held_out) {
  const JobFile& job = work.job;
  const Records records = RecordsOf(cluster, job);
  PARAMO_ASSIGN_OR_RETURN(const FinishedRun run,
                          DescribeFinishedRun(cluster, work, held_out));
  RecordChanges changes = {{kFinalSummaryRecord, summary}};
  run.AddTo(changes);
  if (job.l2 == 0 || work.files.mode == RunFiles::Mode::kRepeat) {
    return FromClient(records.Commit(changes).status());
  }
  PARAMO_ASSIGN_OR_RETURN(const Record mark,
                          FetchRecord(records, kTaggingRecord));
  if (uses != nullptr && mark.version != 0) {
    const absl::Status tagged = uses->TagRemainingBatches();
    PARAMO_ASSIGN_OR_RETURN(const bool is_set,
                            IsStillSet(records, kTaggingRecord, mark));
    if (is_set) PARAMO_RETURN_IF_ERROR(tagged);
  }
  // Only the job's first commit counts.
  changes[kTaggingRecord] = std::nullopt;
  PARAMO_RETURN_IF_ERROR(
      FromClient(records.Commit(changes, {{kFinalSummaryRecord, 0}}).status()));
  FaultPoint("worker.uses.committed");
  return absl::OkStatus();
}

absl::StatusOr<std::string> FetchFinalSummary(Cluster& cluster,
                                              const JobFile& job,
                                              const TableState& weights) {
  auto found = RecordsOf(cluster, job)
                   .Get({kFinalSummaryRecord, kSummaryRecord, kTaggingRecord});
  PARAMO_RETURN_IF_ERROR(FromClient(found.status()));
  const bool was_stopped = !found->contains(kFinalSummaryRecord);
  Record& record = (*found)[was_stopped ? kSummaryRecord : kFinalSummaryRecord];
  PARAMO_ASSIGN_OR_RETURN(TrainingSummary summary,
                          DecodeTrainingSummary(record.value));
  if (summary.totals.examples == 0 || !summary.keys.empty()) {
    return std::move(record.value);
  }
  PARAMO_ASSIGN_OR_RETURN(const auto stored, UseTags::Open(cluster, job));
  PARAMO_ASSIGN_OR_RETURN(summary.keys, stored.Fetch(weights));
  if (was_stopped && found->contains(kTaggingRecord)) {
    const absl::Status undone = UndoFetchedTags(
        cluster, job, SaltOf(found->at(kTaggingRecord)), summary.keys);
    if (!absl::IsNotFound(undone)) PARAMO_RETURN_IF_ERROR(undone);
  }
  // TagRule may change the last bits of a count.
  for (TrainingSummary::Key& key : summary.keys)
    key.uses = std::round(key.uses);
  std::erase_if(summary.keys, [](const auto& key) { return key.uses == 0; });
  return EncodeTrainingSummary(summary);
}

absl::Status DropCountsIfUnused(Cluster& cluster, const JobFile& job) {
  PARAMO_ASSIGN_OR_RETURN(const Record mark,
                          FetchRecord(RecordsOf(cluster, job), kTaggingRecord));
  return mark.version == 0 ? UseLists::Drop(cluster, job) : absl::OkStatus();
}

absl::Status DropCountsIfDone(Cluster& cluster, const JobFile& job) {
  if (job.l2 == 0) return absl::OkStatus();
  const Result<JobReport> report = Job::Find(cluster, job.job);
  PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
  const auto found = RecordsOf(cluster, job).List("worker/");
  PARAMO_RETURN_IF_ERROR(FromClient(found.status()));
  const bool is_done = report->phase > JobPhase::kRunning &&
                       found->contains(kFinalSummaryRecord);
  return is_done ? UseLists::Drop(cluster, job) : absl::OkStatus();
}

}  // namespace paramo
