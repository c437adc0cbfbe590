#include "worker/step/stored/residual_store.h"

#include <algorithm>
#include <numeric>
#include <vector>

#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/step/client_status.h"
#include "worker/step/stored/table_rows.h"
#include "worker/step/whole_step.h"

namespace paramo {
namespace {

constexpr uint32_t kResidualDim = kTensorDimDefault;
// A record is {1, step % kStepBase, step / kStepBase}, each exact in f32.
constexpr uint64_t kStepBase = 1 << 24;

uint64_t RecordKeyOf(uint64_t rank) { return rank << 32; }

std::vector<uint64_t> StateKeysOf(uint64_t rank, size_t floats) {
  std::vector<uint64_t> keys((floats + kResidualDim - 1) / kResidualDim);
  std::iota(keys.begin(), keys.end(), RecordKeyOf(rank) + 1);
  return keys;
}

absl::Status SendEdit(Membership& job, const PushPart& part) {
  return FromClient(job.Push({&part, 1}, SaveBetweenSteps()).get().status());
}

}  // namespace

absl::StatusOr<ResidualStore> ResidualStore::Open(Cluster& cluster,
                                                  const JobFile& file,
                                                  bool job_created) {
  TableSpec spec;
  spec.name = file.table_prefix + ".residuals";
  spec.dim = kResidualDim;
  Result<Table> table = CreateMetadataTable(cluster, file, spec);
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  if (job_created) {
    std::vector<uint64_t> records(file.workers);
    for (size_t rank = 0; rank < file.workers; ++rank)
      records[rank] = RecordKeyOf(rank);
    PARAMO_RETURN_IF_ERROR(FromClient(table->Delete(records).status()));
  }
  return ResidualStore(*std::move(table));
}

absl::Status ResidualStore::Save(Membership& job, uint64_t step,
                                 std::span<const float> state) const {
  PARAMO_RETURN_IF_ERROR(Clear(job));
  const std::vector<uint64_t> keys = StateKeysOf(job.rank(), state.size());
  std::vector<float> rows(keys.size() * kResidualDim);
  std::ranges::copy(state, rows.begin());
  PARAMO_RETURN_IF_ERROR(
      SendEdit(job, PushPart(table_, keys, rows).AsAssign()));

  const uint64_t key[] = {RecordKeyOf(job.rank())};
  const uint64_t fields[] = {1, step % kStepBase, step / kStepBase};
  std::vector<float> record(kResidualDim);
  std::ranges::copy(fields, record.begin());
  return SendEdit(job, PushPart(table_, key, record).AsAssign());
}

absl::Status ResidualStore::Clear(Membership& job) const {
  const uint64_t key[] = {RecordKeyOf(job.rank())};
  return SendEdit(job, PushPart(table_, key, {}).AsDelete());
}

absl::StatusOr<std::optional<uint64_t>> ResidualStore::FetchStep(
    const Membership& job) const {
  const uint64_t key[] = {RecordKeyOf(job.rank())};
  std::vector<float> record(kResidualDim);
  PARAMO_RETURN_IF_ERROR(FromClient(table_.Pull(key, record)));
  if (!std::ranges::all_of(record,
                           [](float x) { return x >= 0 && x < kStepBase; })) {
    return absl::DataLossError("table " + table_.name() +
                               " has an invalid record; drop it");
  }
  if (record[0] == 0) return std::nullopt;
  return static_cast<uint64_t>(record[2]) * kStepBase +
         static_cast<uint64_t>(record[1]);
}

absl::Status ResidualStore::Load(const Membership& job,
                                 std::span<float> state) const {
  const Result<RowBatch> rows =
      table_.Read(StateKeysOf(job.rank(), state.size()));
  PARAMO_RETURN_IF_ERROR(FromClient(rows.status()));
  std::copy_n(rows->values.begin(), state.size(), state.begin());
  LogInfo("loaded the residuals of rank %d", job.rank());
  return absl::OkStatus();
}

}  // namespace paramo
