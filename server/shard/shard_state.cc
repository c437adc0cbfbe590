// The non-row state of a shard: what it knows of tables, sessions and jobs as
// of one lsn, saved and taken back. docs/formats/shard_state.md.
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/status.h"
#include "paramo/v1/shard_state.pb.h"
#include "server/shard/shard.h"

namespace paramo {
namespace {

constexpr uint32_t kStateFormat = 2;

absl::Status CheckContinues(const Record& record, Lsn lsn, uint32_t crc) {
  if (record.lsn() == lsn + 1 && record.header.previous_crc == crc) {
    return absl::OkStatus();
  }
  return absl::DataLossError(absl::StrCat(
      "record ", record.lsn(), " of the log does not continue record ", lsn,
      ": some of the log is missing"));
}

}  // namespace

std::string Shard::SaveState() const {
  v1::ShardState proto;
  proto.set_format(kStateFormat);
  proto.set_shard(options_.id);
  proto.set_epoch(config().epoch);
  proto.set_history(applied_header_.history);
  proto.set_lsn(applied_);
  proto.set_crc(applied_header_.crc32c);
  proto.set_record_epoch(applied_header_.epoch);
  sessions_.Save(proto);
  jobs_.Save(proto);
  std::string state = proto.SerializeAsString();
  for (const auto& [id, table] : tables_) {
    AppendTableField(v1::ShardState::kTablesFieldNumber, table->config(),
                     state);
  }
  return state;
}

// To be put behind SaveState: two messages, one behind the other, are one.
std::string Shard::SaveTail() const {
  v1::ShardState proto;
  for (Lsn lsn = applied_ + 1; lsn <= replica_->last(); ++lsn) {
    const Record& record = replica_->unapplied(lsn);
    std::string& bytes = *proto.add_tail();
    bytes.assign(reinterpret_cast<const char*>(&record.header),
                 sizeof(record.header));
    bytes += record.payload.Flatten();
  }
  return proto.SerializeAsString();
}

// Rows, and how far sessions and rounds have come. Not whole while rows may be
// newer than the record applied (rule 4.5), nor until all rows are summed,
// which begins with the first call: a replica that is alone has nothing to
// compare.
std::optional<uint64_t> Shard::Checksum() {
  FinishRound();
  if (applied_ < tables_.newest_stored()) return std::nullopt;
  if (const std::optional<uint64_t> rows = tables_.Checksum()) {
    return *rows + sessions_.Checksum() + jobs_.Checksum();
  }
  if (!std::exchange(summing_, true)) {
    Post([this] {
      summing_ = false;
      Checksum();
    });
  }
  return std::nullopt;
}

bool Shard::HasChecksum() {
  if (applied_ < tables_.newest_stored()) return false;
  return tables_.summed() || tables_.Checksum().has_value() ||
         Checksum().has_value();
}

absl::Status Shard::Restore(Stored stored) {
  PARAMO_CHECK(applied_ == 0);
  PARAMO_RETURN_IF_ERROR(ReplaceState(stored.state, std::move(stored.tables)));
  RestoredReplica replica;
  replica.promise = stored.promise;
  if (stored.state != nullptr) {
    replica.history = stored.state->history();
    replica.applied = {applied_, applied_header_.crc32c, applied_header_.epoch};
  }
  Lsn lsn = applied_;
  uint32_t crc = applied_header_.crc32c;
  for (Record& record : stored.log) {
    if (record.lsn() <= applied_) continue;
    if (absl::Status gap = CheckContinues(record, lsn, crc); !gap.ok()) {
      if (stored.log_damaged) break;
      return gap;
    }
    lsn = record.lsn();
    crc = record.header.crc32c;
    replica.history = record.header.history;
    replica.tail.push_back(std::move(record));
  }
  replica.log_damaged = stored.log_damaged;
  replica.incomplete = stored.incomplete;
  replay_ = std::move(stored.replay);
  replica.replays = replaying();
  if (stored.rows_lost) bootstrap_.LoseRows();
  if (replica.history != 0 || replica.promise.epoch != 0 || replaying()) {
    replica_->Restore(std::move(replica));
  }
  UpdateDirty();
  return absl::OkStatus();
}

// Recovery has checked the chain within the log, but not its link to the state.
absl::Status Shard::Replay(std::vector<Record> records) {
  if (!replaying()) return absl::OkStatus();
  const LogPosition& last = replica_->last_position();
  PARAMO_RETURN_IF_ERROR(CheckContinues(records.front(), last.lsn, last.crc));
  replica_->Replay(std::move(records));
  UpdateDirty();
  return absl::OkStatus();
}

void Shard::OnReplayed() {
  if (replaying()) replay_->on_idle();
}

void Shard::FinishReplay(std::vector<Record> tail) {
  if (!replaying()) return;
  replay_.reset();
  replica_->FinishReplay(std::move(tail));
  if (view_ != nullptr) ApplyView(std::shared_ptr(view_));
}

absl::Status Shard::CheckState(const v1::ShardState& state) const {
  if (state.format() == kStateFormat && state.shard() == options_.id) {
    return absl::OkStatus();
  }
  return absl::DataLossError(
      absl::StrCat("state of shard ", options_.id, " has format ",
                   state.format(), " (this build reads ", kStateFormat,
                   ") and says it is of shard ", state.shard()));
}

// Replaces all replicated state. A null `saved` is the state of a new shard.
absl::Status Shard::ReplaceState(
    const v1::ShardState* saved,
    std::vector<std::unique_ptr<TableShard>> tables) {
  const v1::ShardState& state =
      saved != nullptr ? *saved : v1::ShardState::default_instance();
  if (saved != nullptr) PARAMO_RETURN_IF_ERROR(CheckState(state));
  FinishRound();
  cold_.Reset();
  expirer_.Reset();
  limiter_.Reset();
  RefuseAll(
      cold_.TakeWaiting([](const SectionTask&) { return true; }),
      {absl::AbortedError("the shard begins anew here; refresh the shard map"),
       wire::Reason::kWrongEpoch});
  tables_.Reset(std::move(tables));
  follower_.Reset();
  tables_.NoteStoredDeletion(state.newest_deletion());
  evictor_.Track(tables_);
  flush_.Reset(state.lsn());
  applied_ = state.lsn();
  applied_header_.lsn = state.lsn();
  applied_header_.crc32c = state.crc();
  applied_header_.epoch = state.record_epoch();
  applied_header_.history = state.history();
  sessions_.Restore(state);
  return jobs_.Restore(state);
}

}  // namespace paramo
