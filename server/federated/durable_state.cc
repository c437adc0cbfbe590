#include <algorithm>

#include "absl/strings/str_cat.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/federated/limits.h"
#include "server/federated/durable_state_internal.h"

namespace paramo::federated {
namespace {

// A checkpoint's version is its first key, a random multiple of 2^20. The
// values start there, and the message starts kHeaderRow rows later.
constexpr uint64_t kCheckpointRows = uint64_t{1} << 20;
constexpr uint64_t kHeaderRow = kCheckpointRows / 2;

absl::StatusOr<int64_t> ReadRecord(Host& host, const std::string& name,
                                   v1::StoredFederation& record) {
  PARAMO_ASSIGN_OR_RETURN(const Host::Entry entry, host.Read(name));
  if (record.ParseFromString(entry.value)) return entry.revision;
  return absl::DataLossError("its entry in the coordinator's store is damaged");
}

}  // namespace

absl::Status DurableState::Retire(Host& host, const std::string& name) {
  PARAMO_ASSIGN_OR_RETURN(const int64_t term, host.CurrentTerm());
  v1::StoredFederation record;
  PARAMO_ASSIGN_OR_RETURN(const auto revision, ReadRecord(host, name, record));
  v1::StoredFederation kept;
  *kept.mutable_spent() = record.spent();
  return host.Write(name, term, {kept.SerializeAsString(), revision}).status();
}

absl::Status DurableState::Load() {
  PARAMO_ASSIGN_OR_RETURN(revision_, ReadRecord(host_, name_, record));
  PARAMO_RETURN_IF_ERROR(FindNewestCheckpoint());
  const bool same_table = record.table() == table_.id();
  if (same_table && checkpoint.sequence() < record.sequence()) {
    return absl::DataLossError(absl::StrCat(
        "its checkpoint is lost; restore a snapshot with `--table ",
        StateTableName(name_), " --no-jobs`, or delete the federation"));
  }
  const uint64_t found = checkpoint.status().version();
  const bool committed = same_table && found == version();
  if (!committed) {
    record.clear_round();
    *record.mutable_rejected() = checkpoint.status().rejected();
  }
  if (checkpoint.sequence() == 0) return absl::OkStatus();
  if (checkpoint.federation() != name_) {
    return absl::FailedPreconditionError(absl::StrCat(
        "its table is a copy of federation ", checkpoint.federation(),
        "; restore it under that name, to which the privacy budget belongs"));
  }
  PARAMO_ASSIGN_OR_RETURN(values, table_.Read(found, checkpoint.values()));
  set_spent(Greatest(spent(),
                     {checkpoint.spent().begin(), checkpoint.spent().end()}));
  return committed ? absl::OkStatus() : Checkpoint();
}

absl::Status DurableState::FindNewestCheckpoint() {
  PARAMO_ASSIGN_OR_RETURN(keys_, table_.ListKeys());
  const auto rank = [&](const v1::FederationCheckpoint& one) {
    return std::pair(one.sequence(), one.status().version() == version());
  };
  for (const uint64_t key : keys_) {
    if (key % kCheckpointRows != kHeaderRow) continue;
    const absl::StatusOr<std::string> message = table_.ReadMessage(key);
    if (absl::IsDataLoss(message.status())) continue;  // an interrupted write
    PARAMO_RETURN_IF_ERROR(message.status());
    v1::FederationCheckpoint candidate;
    if (candidate.ParseFromString(*message) &&
        candidate.values() <= 4 * kParametersMax &&
        rank(candidate) > rank(checkpoint)) {
      checkpoint = std::move(candidate);
    }
  }
  return absl::OkStatus();
}

absl::Status DurableState::CheckCurrent() const {
  PARAMO_ASSIGN_OR_RETURN(const int64_t term, host_.CurrentTerm());
  PARAMO_ASSIGN_OR_RETURN(const auto id,
                          host_.FindTable(StateTableName(name_)));
  if (term == term_ && id == table_.id()) return absl::OkStatus();
  return absl::UnavailableError("its table or the leader has changed");
}

absl::Status DurableState::Commit() {
  PARAMO_ASSIGN_OR_RETURN(
      revision_,
      host_.Write(name_, term_, {record.SerializeAsString(), revision_}));
  return absl::OkStatus();
}

absl::Status DurableState::Checkpoint() {
  const uint64_t first = (MakeRandomId() | 1) * kCheckpointRows;
  checkpoint.set_federation(name_);
  checkpoint.set_sequence(checkpoint.sequence() + 1);
  checkpoint.set_values(values.size());
  *checkpoint.mutable_spent() = record.spent();
  checkpoint.mutable_status()->set_version(first);
  *checkpoint.mutable_status()->mutable_rejected() = record.rejected();
  const auto header = BlobTable::Pack(checkpoint.SerializeAsString());
  PARAMO_RETURN_IF_ERROR(table_.Write(first, values));
  PARAMO_RETURN_IF_ERROR(table_.Write(first + kHeaderRow, header));

  record.set_table(table_.id());
  record.set_checkpoint(first);
  record.set_sequence(checkpoint.sequence());
  PARAMO_RETURN_IF_ERROR(Commit());

  std::vector<uint64_t> obsolete;
  for (const uint64_t key : std::exchange(keys_, {})) {
    (IsKept(key) ? keys_ : obsolete).push_back(key);
  }
  BlobTable::AppendKeys(first, BlobTable::RowsFor(values.size()), keys_);
  BlobTable::AppendKeys(first + kHeaderRow, BlobTable::RowsFor(header.size()),
                        keys_);
  return table_.Delete(obsolete);
}

void DurableState::KeepModel(size_t size, size_t count) {
  auto& models = *checkpoint.mutable_kept();
  v1::FederationCheckpoint::KeptModel& kept = *models.Add();
  kept.set_round(checkpoint.status().rounds());
  kept.set_version(version());
  kept.set_values(size);
  while (std::cmp_greater(models.size(), count)) models.erase(models.begin());
}

bool DurableState::IsKept(uint64_t key) const {
  return std::ranges::any_of(checkpoint.kept(), [&](const auto& kept) {
    return key - kept.version() < BlobTable::RowsFor(kept.values());
  });
}

}  // namespace paramo::federated
