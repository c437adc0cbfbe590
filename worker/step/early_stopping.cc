#include "worker/step/early_stopping.h"

#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/step/client_status.h"

namespace paramo {
namespace {

constexpr uint64_t kStateKey[] = {0};
// The row. The last step is split into two digits that are exact in f32.
enum : size_t { kBestEpoch, kBestLoss, kEpochs, kStepLow, kStepHigh, kColumns };
constexpr uint64_t kStepDigit = 1 << 24;

}  // namespace

bool BestEpoch::Observe(const JobFile& job, uint64_t epochs_done,
                        double held_out_loss) {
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

EarlyStopping::EarlyStopping(Table table, const JobFile& job)
    : table_(std::move(table)), job_(&job), row_(kColumns) {}

absl::StatusOr<EarlyStopping> EarlyStopping::Open(Cluster& cluster,
                                                  const JobFile& job,
                                                  bool job_created) {
  TableSpec spec;
  spec.name = job.table_prefix + ".stopping";
  spec.dim = kColumns;
  Result<Table> table = cluster.CreateTable(spec);
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  EarlyStopping stopping(*std::move(table), job);
  if (job_created) PARAMO_RETURN_IF_ERROR(stopping.Store());
  return stopping;
}

absl::Status EarlyStopping::Observe(uint64_t epochs_done, double held_out_loss,
                                    uint64_t clock) {
  PARAMO_RETURN_IF_ERROR(Refresh());
  if (epochs().has_value()) return absl::OkStatus();
  BestEpoch best = {row_[kBestEpoch], row_[kBestLoss]};
  if (best.Observe(*job_, epochs_done, held_out_loss)) {
    const uint64_t high = clock / kStepDigit;
    row_[kEpochs] = static_cast<float>(epochs_done);
    row_[kStepLow] = static_cast<float>(clock % kStepDigit);
    row_[kStepHigh] = static_cast<float>(high);
  }
  row_[kBestEpoch] = best.epoch;
  row_[kBestLoss] = best.loss;
  return Store();
}

PullPart EarlyStopping::part() { return {table_, kStateKey, row_}; }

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

absl::Status EarlyStopping::Store() const {
  return FromClient(table_.Assign(kStateKey, row_).status());
}

}  // namespace paramo
