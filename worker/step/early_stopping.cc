#include "worker/step/early_stopping.h"

#include <cmath>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/step/client_status.h"
#include "worker/step/sides.h"
#include "worker/step/step_work.h"
#include "worker/step/stored/table_rows.h"

namespace paramo {
namespace {

constexpr uint64_t kStateKey[] = {0};
// This row has the epoch of each of the two complete copies. Its next column is
// 1 once a worker has begun to restore the best copy.
constexpr uint64_t kCopiesKey[] = {1};
constexpr size_t kRestoringColumn = 2;
// The row. The last step is split into two digits that are exact in f32.
enum : size_t { kBestEpoch, kBestLoss, kEpochs, kStepLow, kStepHigh, kColumns };
constexpr uint64_t kStepDigit = 1 << 24;

}  // namespace

bool BestEpoch::Observe(const JobFile& job, uint64_t epochs_done,
                        double held_out_loss) {
  if (!std::isfinite(held_out_loss)) return false;  // nothing is held out
  if (epoch == 0 || static_cast<float>(held_out_loss) < loss) {
    *this = {static_cast<float>(epochs_done),
             static_cast<float>(held_out_loss)};
  }
  const auto best = static_cast<uint64_t>(epoch);
  if (job.patience == 0 || epochs_done < best + job.patience) return false;
  LogInfo(
      "stopping early after epoch %d; the held-out loss was lowest after epoch "
      "%d (%.4f)",
      epochs_done, best, loss);
  return true;
}

EarlyStopping::EarlyStopping(Cluster& cluster, Table table, const JobFile& job)
    : cluster_(&cluster),
      table_(std::move(table)),
      job_(&job),
      row_(kColumns),
      pulled_(CountSides(job), row_) {}

absl::StatusOr<EarlyStopping> EarlyStopping::Open(Cluster& cluster,
                                                  const JobFile& job,
                                                  bool job_created) {
  TableSpec spec;
  spec.name = job.table_prefix + ".stopping";
  spec.dim = kColumns;
  Result<Table> table = CreateMetadataTable(cluster, job, spec);
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  EarlyStopping stopping(cluster, *std::move(table), job);
  if (job_created) {
    PARAMO_RETURN_IF_ERROR(stopping.Store());
    PARAMO_RETURN_IF_ERROR(stopping.DropCopies());
  }
  return stopping;
}

absl::Status EarlyStopping::DropAbandonedCopies(Cluster& cluster,
                                                const JobFile& job) {
  Result<Table> table = cluster.OpenTable(job.table_prefix + ".stopping");
  if (table.status().code() == Code::kNotFound) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  return EarlyStopping(cluster, *std::move(table), job).DropCopies();
}

absl::StatusOr<std::string> EarlyStopping::CopyCandidate() {
  const bool holds_round = job_->sync.ToString() == "bsp";
  if (!job_->keep_best || holds_round) return "";
  PARAMO_RETURN_IF_ERROR(Refresh());
  PARAMO_ASSIGN_OR_RETURN(const size_t copy, WriteSpareCopy());
  candidate_ = copy;
  return CopyPrefix(copy);
}

absl::Status EarlyStopping::Observe(uint64_t epochs_done, double held_out_loss,
                                    uint64_t clock) {
  std::optional<size_t> copy = std::exchange(candidate_, std::nullopt);
  PARAMO_RETURN_IF_ERROR(Refresh());
  // After a takeover, a second worker may evaluate the best epoch.
  const bool is_known = static_cast<uint64_t>(row_[kBestEpoch]) == epochs_done;
  if (epochs().has_value() || is_known) return absl::OkStatus();
  BestEpoch best = {row_[kBestEpoch], row_[kBestLoss]};
  if (best.Observe(*job_, epochs_done, held_out_loss)) {
    const uint64_t high = clock / kStepDigit;
    row_[kEpochs] = static_cast<float>(epochs_done);
    row_[kStepLow] = static_cast<float>(clock % kStepDigit);
    row_[kStepHigh] = static_cast<float>(high);
  }
  if (job_->keep_best && best.epoch != row_[kBestEpoch]) {
    if (!copy.has_value()) {
      PARAMO_ASSIGN_OR_RETURN(copy, WriteSpareCopy());
    }
    PARAMO_RETURN_IF_ERROR(MarkCopy(*copy, best.epoch));
  }
  row_[kBestEpoch] = best.epoch;
  row_[kBestLoss] = best.loss;
  return Store();
}

PullPart EarlyStopping::part(int side) {
  return {table_, kStateKey, pulled_[side]};
}

absl::Status EarlyStopping::Refresh() {
  return FromClient(table_.Pull(kStateKey, row_));
}

std::optional<uint64_t> EarlyStopping::epochs() const {
  if (row_[kEpochs] < 1) return std::nullopt;
  return static_cast<uint64_t>(row_[kEpochs]);
}

bool EarlyStopping::StopsAt(uint64_t clock) const {
  const uint64_t last = static_cast<uint64_t>(row_[kStepHigh]) * kStepDigit +
                        static_cast<uint64_t>(row_[kStepLow]);
  return epochs().has_value() &&
         (job_->sync.kind != Sync::kBsp || clock > last);
}

absl::Status EarlyStopping::RestoreBest(StepWork& model) {
  PARAMO_RETURN_IF_ERROR(Refresh());
  std::vector<float> copies(kColumns);
  PARAMO_RETURN_IF_ERROR(FromClient(table_.Pull(kCopiesKey, copies)));
  const float best = row_[kBestEpoch];
  const size_t copy = copies[0] == best ? 0 : 1;
  if (best == 0 || copies[copy] != best) return absl::OkStatus();
  // The last epoch has not been observed, and its model is still whole.
  if (!epochs().has_value() && copies[kRestoringColumn] == 0) {
    PARAMO_RETURN_IF_ERROR(model.Evaluate().status());
    if (model.held_out_loss() < row_[kBestLoss]) return absl::OkStatus();
  }
  LogInfo("keeping the model of epoch %.0f", best);
  copies[kRestoringColumn] = 1;
  PARAMO_RETURN_IF_ERROR(
      FromClient(table_.Assign(kCopiesKey, copies).status()));
  for (const SparseTable& table : job_->feature_model.StoredTables()) {
    const auto restore = table.dense ? CopyTableRows : RevertTableRows;
    PARAMO_RETURN_IF_ERROR(restore(*cluster_, CopyName(copy, table),
                                   job_->SpecOf(table.name, 0).name));
  }
  return absl::OkStatus();
}

absl::Status EarlyStopping::DropCopies() const {
  PARAMO_RETURN_IF_ERROR(FromClient(table_.Delete(kCopiesKey).status()));
  for (const SparseTable& table : job_->feature_model.StoredTables()) {
    for (const size_t copy : {0, 1}) {
      PARAMO_RETURN_IF_ERROR(DropIfPresent(*cluster_, CopyName(copy, table)));
    }
  }
  return absl::OkStatus();
}

absl::StatusOr<size_t> EarlyStopping::WriteSpareCopy() const {
  std::vector<float> copies(kColumns);
  PARAMO_RETURN_IF_ERROR(FromClient(table_.Pull(kCopiesKey, copies)));
  const size_t copy = copies[0] == row_[kBestEpoch] ? 1 : 0;
  for (const SparseTable& table : job_->feature_model.StoredTables()) {
    PARAMO_RETURN_IF_ERROR(CopyTableRows(
        *cluster_, job_->SpecOf(table.name, 0).name, CopyName(copy, table)));
  }
  return copy;
}

absl::Status EarlyStopping::MarkCopy(size_t copy, float epoch) const {
  std::vector<float> copies(kColumns);
  PARAMO_RETURN_IF_ERROR(FromClient(table_.Pull(kCopiesKey, copies)));
  copies[copy] = epoch;
  return FromClient(table_.Assign(kCopiesKey, copies).status());
}

std::string EarlyStopping::CopyPrefix(size_t copy) const {
  return absl::StrCat(job_->table_prefix, ".best", copy);
}

std::string EarlyStopping::CopyName(size_t copy,
                                    const SparseTable& table) const {
  return absl::StrCat(CopyPrefix(copy), ".", table.name);
}

absl::Status EarlyStopping::Store() const {
  return FromClient(table_.Assign(kStateKey, row_).status());
}

}  // namespace paramo
