#include "worker/replicated/checkpoint.h"

#include <algorithm>
#include <numeric>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/fault_point.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "worker/step/client_status.h"
#include "worker/step/stored/table_rows.h"
#include "worker/step/whole_step.h"

namespace paramo {
namespace {

constexpr uint32_t kRowFloats = kTensorDimDefault;
constexpr char kTableSuffix[] = ".checkpoint";
// The record is {in_spare, step % kDigit, step / kDigit, layout}, each exact in
// f32.
constexpr uint64_t kRecordKey[] = {0};
constexpr uint64_t kDigit = 1 << 24;

std::vector<uint64_t> SpareKeys(size_t floats) {
  std::vector<uint64_t> keys((floats + kRowFloats - 1) / kRowFloats);
  std::iota(keys.begin(), keys.end(), uint64_t{1});
  return keys;
}

uint64_t HashSpareLayout(const JobFile& job) {
  const std::string text =
      absl::StrCat(static_cast<int>(job.strategy), " ", job.parallel.parts, " ",
                   absl::StrJoin(job.parallel.split, ","), " ",
                   absl::StrJoin(job.layers, ","), " ", job.feature_model.dim,
                   " ", absl::StrJoin(job.feature_model.hidden, ","), " ",
                   job.table_block, " ", job.TableRule().name);
  return HashBytes64(text.data(), text.size()) % kDigit;
}

}  // namespace

Checkpoint::Checkpoint(Table table, const JobFile& job)
    : table_(std::move(table)), layout_(HashSpareLayout(job)) {}

absl::Status Checkpoint::CheckReadable(Cluster& cluster, const JobFile& job) {
  return FindRecord(cluster, job).status();
}

absl::Status Checkpoint::CheckPublished(Cluster& cluster, const JobFile& job) {
  const absl::StatusOr<Record> record = FindRecord(cluster, job);
  if (record.ok() ? !record->in_spare
                  : !absl::IsFailedPrecondition(record.status())) {
    return record.status();
  }
  return absl::FailedPreconditionError(
      "the model's tensors may be partly written, because its job is running "
      "or was killed; let the job finish, or end it with `paramo job stop` "
      "while it trains");
}

absl::StatusOr<Checkpoint::Record> Checkpoint::FindRecord(Cluster& cluster,
                                                          const JobFile& job) {
  Result<Table> table = cluster.OpenTable(job.table_prefix + kTableSuffix);
  const absl::Status opened = FromClient(table.status());
  if (absl::IsNotFound(opened)) return Record();
  PARAMO_RETURN_IF_ERROR(opened);
  if (table->dim() != kRowFloats) return Record();  // a user's table
  return Checkpoint(*std::move(table), job).ReadRecord();
}

absl::StatusOr<Checkpoint> Checkpoint::Open(Cluster& cluster,
                                            const JobFile& job,
                                            bool job_created) {
  TableSpec spec;
  spec.name = job.table_prefix + kTableSuffix;
  spec.dim = kRowFloats;
  Result<Table> table = CreateMetadataTable(cluster, job, spec);
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  Checkpoint checkpoint(*std::move(table), job);
  if (job_created) {
    PARAMO_ASSIGN_OR_RETURN(const Record last, checkpoint.ReadRecord());
    const std::vector<float> row = checkpoint.Encode({0, last.in_spare});
    PARAMO_RETURN_IF_ERROR(
        FromClient(checkpoint.table_.Assign(kRecordKey, row).status()));
  }
  return checkpoint;
}

absl::StatusOr<uint64_t> Checkpoint::Load(LocalReplica& replica) const {
  PARAMO_ASSIGN_OR_RETURN(const Record record, ReadRecord());
  if (record.in_spare) {
    const std::span<float> state = replica.state();
    const Result<RowBatch> rows = table_.Read(SpareKeys(state.size()));
    PARAMO_RETURN_IF_ERROR(FromClient(rows.status()));
    std::copy_n(rows->values.begin(), state.size(), state.begin());
  } else {
    PARAMO_RETURN_IF_ERROR(replica.Load());
  }
  return record.step;
}

absl::Status Checkpoint::Save(Membership& job, LocalReplica& replica,
                              uint64_t step) const {
  if (replica.is_frozen()) return Publish(job, replica, step);
  PARAMO_ASSIGN_OR_RETURN(const Record record, ReadRecord());
  return Write(job, replica, {step, !record.in_spare});
}

absl::Status Checkpoint::Publish(Membership& job, LocalReplica& replica,
                                 uint64_t step) const {
  PARAMO_ASSIGN_OR_RETURN(const Record record, ReadRecord());
  if (!record.in_spare) {
    if (record.step >= step) return absl::OkStatus();
    // The tensors have this state, and a write would change their counters.
    if (replica.is_frozen()) return Commit(job, {step, /*in_spare=*/false});
    PARAMO_RETURN_IF_ERROR(Write(job, replica, {step, /*in_spare=*/true}));
  }
  return Write(job, replica, {step, /*in_spare=*/false});
}

absl::StatusOr<Checkpoint::Record> Checkpoint::ReadRecord() const {
  std::vector<float> row(kRowFloats);
  PARAMO_RETURN_IF_ERROR(FromClient(table_.Pull(kRecordKey, row)));
  if (!std::ranges::all_of(row, [](float x) { return x >= 0 && x < kDigit; })) {
    return absl::DataLossError("row 0 of table " + table_.name() +
                               " is not a checkpoint record");
  }
  if (row[0] != 0 && static_cast<uint64_t>(row[3]) != layout_) {
    return absl::FailedPreconditionError(absl::StrCat(
        "the newest complete save is in table ", table_.name(),
        " and was written with another strategy, split or model; run all "
        "workers with the previous job file and end them with `paramo job "
        "stop` once they train, or set another tables.prefix to start over"));
  }
  return Record{
      static_cast<uint64_t>(row[2]) * kDigit + static_cast<uint64_t>(row[1]),
      row[0] != 0};
}

std::vector<float> Checkpoint::Encode(Record record) const {
  const uint64_t fields[] = {record.in_spare, record.step % kDigit,
                             record.step / kDigit, layout_};
  std::vector<float> row(kRowFloats);
  std::ranges::copy(fields, row.begin());
  return row;
}

absl::Status Checkpoint::Write(Membership& job, LocalReplica& replica,
                               Record record) const {
  FaultPoint("worker.save.before");
  const auto send = [&job](const PushPart& part) {
    const Result<PushAck> ack = job.Push({&part, 1}, SaveBetweenSteps()).get();
    return FromClient(ack.status());
  };
  if (record.in_spare) {
    const std::vector<uint64_t> keys = SpareKeys(replica.state().size());
    std::vector<float> rows(keys.size() * kRowFloats);
    std::ranges::copy(replica.state(), rows.begin());
    PARAMO_RETURN_IF_ERROR(send(PushPart(table_, keys, rows).AsAssign()));
  } else {
    PARAMO_RETURN_IF_ERROR(replica.Store(send));
  }
  return Commit(job, record);
}

absl::Status Checkpoint::Commit(Membership& job, Record record) const {
  FaultPoint("worker.save.written");
  const std::vector<float> row = Encode(record);
  const PushPart part = PushPart(table_, kRecordKey, row).AsAssign();
  PARAMO_RETURN_IF_ERROR(
      FromClient(job.Push({&part, 1}, SaveBetweenSteps()).get().status()));
  FaultPoint("worker.save.committed");
  return absl::OkStatus();
}

}  // namespace paramo
