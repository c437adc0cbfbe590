#include "worker/step/uses/released_uses.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "client/model/manifest_writer.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/data/phase_progress.h"
#include "worker/step/client_status.h"
#include "worker/step/stored/stored_summary.h"
#include "worker/step/stored/table_rows.h"

namespace paramo {
namespace {

// The row of PREFIX.uses. A row without uses marks a complete part.
enum ReleasedColumn : size_t { kNow, kEarlier, kStartWeight, kReleasedColumns };
// Tells PREFIX.uses from a user's table of that name.
constexpr uint64_t kReleasedUsesSeed = 0x75736573;  // "uses"
// Exists while the tags lack some of the uses of a finished job.
constexpr char kCommittingRecord[] = "worker/committing";

absl::StatusOr<Table> OpenReleasedTable(Cluster& cluster, const JobFile& job) {
  Result<Table> table = cluster.OpenTable(job.table_prefix + ".uses");
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  if (table->info().spec.seed == kReleasedUsesSeed) return *std::move(table);
  return absl::NotFoundError(table->name() + " is not a table of uses");
}

absl::StatusOr<std::vector<float>> PullReleasedRows(
    const Table& table, std::span<const uint64_t> keys) {
  std::vector<float> rows(keys.size() * kReleasedColumns);
  PARAMO_RETURN_IF_ERROR(FromClient(table.Pull(keys, rows)));
  return rows;
}

// A new tag depends only on the key's row in `table`, so writing it twice is
// harmless. If the weight was deleted during the job, that row therefore loses
// its earlier uses first.
absl::Status CommitReleasedKeys(const Table& table, const UseTags& use_tags,
                                std::span<const uint64_t> keys) {
  PARAMO_ASSIGN_OR_RETURN(std::vector<float> tags, use_tags.PullTags(keys));
  // A peer may have done the same between the scan and the pull of the tags.
  PARAMO_ASSIGN_OR_RETURN(const auto rows, PullReleasedRows(table, keys));
  RowBatch deleted;
  for (size_t k = 0; k < tags.size(); ++k) {
    const float now = rows[k * kReleasedColumns + kNow];
    const float earlier = rows[k * kReleasedColumns + kEarlier];
    const bool was_deleted = tags[k] == 0 && earlier > 0;
    tags[k] = was_deleted ? now : now + earlier;
    if (!was_deleted) continue;
    deleted.keys.push_back(keys[k]);
    deleted.values.insert(deleted.values.end(), {now, 0, 0});
  }
  if (!deleted.keys.empty()) {
    PARAMO_RETURN_IF_ERROR(
        FromClient(table.Assign(deleted.keys, deleted.values).status()));
  }
  return use_tags.PushTags(keys, tags);
}

// Returns false without the table.
absl::StatusOr<bool> CommitReleasedTable(Cluster& cluster, const JobFile& job,
                                         const UseTags& use_tags) {
  const auto commit = [&]() -> absl::Status {
    PARAMO_ASSIGN_OR_RETURN(const Table table, OpenReleasedTable(cluster, job));
    PhaseProgress progress("storing the keys' uses for model.l2");
    RowScanner scanner = table.Scan({.batch_rows = 1 << 16});
    RowBatch batch;
    for (uint64_t rows = 0;; rows += batch.keys.size()) {
      PARAMO_RETURN_IF_ERROR(progress.Advance(rows));
      const Result<bool> more = scanner.Next(batch);
      if (!more.ok() || !*more) return FromClient(more.status());
      PARAMO_RETURN_IF_ERROR(CommitReleasedKeys(table, use_tags, batch.keys));
    }
  };
  const absl::Status status = commit();
  if (absl::IsNotFound(status)) return false;
  PARAMO_RETURN_IF_ERROR(status);
  return true;
}

absl::Status ReadStartWeights(Cluster& cluster, const JobFile& job,
                              std::span<UsedKey> keys) {
  PARAMO_ASSIGN_OR_RETURN(const Table table, OpenReleasedTable(cluster, job));
  PARAMO_ASSIGN_OR_RETURN(const auto rows,
                          PullReleasedRows(table, KeysOf(keys)));
  for (size_t k = 0; k < keys.size(); ++k) {
    const float* row = &rows[k * kReleasedColumns];
    if (keys[k].uses.earlier > 0 && row[kEarlier] > 0) {
      keys[k].uses.weight = row[kStartWeight];
    }
  }
  return absl::OkStatus();
}

}  // namespace

absl::Status FinishReleasedCommit(Cluster& cluster, const JobFile& job) {
  const Records records = RecordsOf(cluster, job);
  PARAMO_ASSIGN_OR_RETURN(const Record mark,
                          FetchRecord(records, kCommittingRecord));
  if (mark.version == 0) return absl::OkStatus();
  const auto tags = UseTags::Open(cluster, job);
  if (!absl::IsNotFound(tags.status())) {
    PARAMO_RETURN_IF_ERROR(tags.status());
    PARAMO_ASSIGN_OR_RETURN(const bool has_uses,
                            CommitReleasedTable(cluster, job, *tags));
    PARAMO_ASSIGN_OR_RETURN(const bool is_set,
                            IsStillSet(records, kCommittingRecord, mark));
    if (!has_uses && is_set) {
      LogWarning(
          "model.l2: model %s was copied, or lost its table of uses, while a "
          "job was ending, so some keys lack that job's uses and this run "
          "may shrink their weights; copy the finished model, or train once on "
          "all of the data",
          job.table_prefix);
    }
  }
  const std::string run =
      model::FormatRun(model::RunPhase::kFinished, /*label=*/"");
  const RecordChanges changes = {{kCommittingRecord, std::nullopt},
                                 {"run", run}};
  return FromClient(
      records.Commit(changes, {{kCommittingRecord, mark.version}}).status());
}

absl::Status DropReleasedUses(Cluster& cluster, const JobFile& job) {
  const absl::StatusOr<Table> table = OpenReleasedTable(cluster, job);
  if (absl::IsNotFound(table.status())) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(table.status());
  return DropIfPresent(cluster, table->name());
}

absl::StatusOr<ReleasedUses> ReleasedUses::Open(Cluster& cluster,
                                                const JobFile& job,
                                                const UseTags& tags) {
  PARAMO_ASSIGN_OR_RETURN(Record record,
                          FetchRecord(RecordsOf(cluster, job), kSummaryRecord));
  PARAMO_ASSIGN_OR_RETURN(
      TrainingSummary summary,
      DecodeTrainingSummary(std::exchange(record.value, {})));
  if (!summary.keys.empty()) {
    LogInfo("moving the uses of %d keys into their rows", summary.keys.size());
    PARAMO_RETURN_IF_ERROR(tags.Store(summary.keys));
  }
  return ReleasedUses(cluster, job, std::move(summary), record.version);
}

absl::Status ReleasedUses::KeepStartWeights(std::span<UsedKey> keys) const {
  for (UsedKey& key : keys) {
    const TrainingSummary::Key listed = summary_.Find(key.key);
    if (key.uses.earlier > 0 && listed.uses > 0)
      key.uses.weight = listed.weight;
  }
  // If a peer has dropped the table, the lists are complete and stay as they
  // are.
  const absl::Status status = ReadStartWeights(*cluster_, *job_, keys);
  return absl::IsNotFound(status) ? absl::OkStatus() : status;
}

absl::Status ReleasedUses::Remove() const {
  PARAMO_RETURN_IF_ERROR(DropReleasedUses(*cluster_, *job_));
  if (summary_.keys.empty()) return absl::OkStatus();
  const std::string rest = EncodeTrainingSummary(
      {summary_.files, summary_.sample, summary_.totals, {}});
  // If the expectation fails, a peer has done the same.
  const auto stored = RecordsOf(*cluster_, *job_)
                          .Commit({{kSummaryRecord, rest}},
                                  {{kSummaryRecord, summary_version_}});
  return FromClient(stored.status());
}

}  // namespace paramo
