// How a shard's state is restored, replayed, compared and replaced.
#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/routing/lineage.h"
#include "common/routing/returning_copy.h"
#include "paramo/v1/shard_state.pb.h"
#include "server/shard/shard.h"

namespace paramo {
namespace {

absl::Status CheckContinues(const Record& record, Lsn lsn, uint32_t crc) {
  if (record.lsn() == lsn + 1 && record.header.previous_crc == crc) {
    return absl::OkStatus();
  }
  return absl::DataLossError(absl::StrCat(
      "record ", record.lsn(), " of the log does not continue record ", lsn,
      ": some of the log is missing"));
}

}  // namespace

// To be put behind the state: two messages, one behind the other, are one.
std::string Shard::SaveTail() const {
  v1::ShardState proto;
  for (Lsn lsn = applied() + 1; lsn <= replica_->last(); ++lsn) {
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
  const std::optional<uint64_t> sum = state_.Checksum();
  if (sum || state_.rows_are_ahead()) return sum;
  if (!std::exchange(summing_, true)) {
    const auto next_slice = [this] {
      summing_ = false;
      Checksum();
    };
    options_.port->RunInBackground([this, next_slice] {
      strand_.LetRunnerLeave();
      Post(next_slice, "a checksum");
    });
  }
  return std::nullopt;
}

bool Shard::HasChecksum() {
  if (state_.rows_are_ahead()) return false;
  return tables().summed() || state_.tables().Checksum().has_value() ||
         Checksum().has_value();
}

absl::Status Shard::Restore(Stored stored) {
  PARAMO_CHECK(applied() == 0);
  PARAMO_RETURN_IF_ERROR(ReplaceState(stored.state, std::move(stored.tables)));
  RestoredReplica replica;
  replica.promise = stored.promise;
  if (stored.state != nullptr) {
    replica.history = stored.state->history();
    replica.applied = state_.position();
  }
  Lsn lsn = applied();
  uint32_t crc = state_.position().crc;
  for (Record& record : stored.log) {
    if (record.lsn() <= applied()) continue;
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
  replica.restarted = true;
  replay_ = std::move(stored.replay);
  replica.replays = replaying();
  if (stored.rows_lost) checkpoints_.LoseRows();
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

// Replaces all replicated state. A null `saved` is the state of a new shard.
absl::Status Shard::ReplaceState(
    const v1::ShardState* saved,
    std::vector<std::unique_ptr<TableShard>> tables) {
  const v1::ShardState& state =
      saved != nullptr ? *saved : v1::ShardState::default_instance();
  if (saved != nullptr) PARAMO_RETURN_IF_ERROR(state_.Check(state));
  follower_.Reset();
  flush_.Reset(state.lsn());
  return residency_.ReplaceState(state, std::move(tables));
}

bool Shard::HoldsDroppedTable() const {
  if (view_ == nullptr || view_->state == nullptr) return false;
  return std::ranges::any_of(tables().AllWithoutFinishing(), [&](auto& entry) {
    return IsTableDropped(*view_->state, entry.first);
  });
}

uint64_t Shard::EstimateDiskBytes() const {
  constexpr uint64_t kOffsetBytes = 4;  // of each row, in its page
  const bool has_state = view_ != nullptr && view_->state != nullptr;
  uint64_t bytes = 0;
  for (const auto& [id, table] : tables().AllWithoutFinishing()) {
    if (has_state && IsTableDropped(*view_->state, id)) continue;
    bytes += table->use().live_bytes + kOffsetBytes * table->rows();
  }
  return bytes;
}

// A shard must not move to a full disk, where it would take no pushes. But the
// record of a drop frees space.
bool Shard::MayCatchUp() const {
  return options_.port->CheckDisk().ok() || HoldsDroppedTable();
}

// A learner that lacks the checkpoint's records counts for no commit.
void Shard::MakeRoomFor(const v1::ShardState& state) {
  if (checkpoints_.Accepts(state.history(), state.epoch()) &&
      state.lsn() > replica_->last() && HoldsDroppedTable()) {
    OnVoid();
  }
}

// The copy lacks a record that is committed, so no acknowledgement that it has
// sent can make a primary take it for caught up (rule 3.13).
bool Shard::CatchUpOrDiscard(Epoch epoch, HistoryId history, Lsn lsn,
                             bool may_discard) {
  if (view_ == nullptr || replaying() || !checkpoints_.may_flush())
    return false;
  if (replica_->history() == history && applied() >= lsn) return true;
  const ShardConfig& newest = view_->shards[options_.id].config;
  const auto is_here = [this](const ReplicaId& replica) {
    return replica.server == options_.self.server;
  };
  if (newest.epoch < epoch || newest.history != history || newest.fencing ||
      replica_->role() != Role::kNone || replica_->conflicts() ||
      std::any_of(newest.in_sync.begin(), newest.in_sync.end(), is_here) ||
      std::any_of(newest.learners.begin(), newest.learners.end(), is_here)) {
    return false;
  }
  if (replica_->last() == 0 && !checkpoints_.rows_lost()) return true;
  if (may_discard) OnVoid();
  return false;
}

void Shard::OnJudged(const ReturnCase& judged) {
  LogInfo("shard %d: the copy on this server %s", options_.id,
          DescribeReturn(judged));
}

void Shard::DeleteLeftover(Epoch epoch) {
  if (replaying() || !checkpoints_.may_flush() || replica_->last() == 0) return;
  if (replica_->conflicts()) return;
  if (replica_->role() == Role::kNone && config().epoch == epoch &&
      view_->shards[options_.id].config.epoch == epoch &&
      replica_->history() == config().history) {
    checkpoints_.RequestLeftoverWipe();
  }
}

void Shard::Wiped() {
  PARAMO_CHECK(ReplaceState(nullptr, {}).ok());
  checkpoints_.FinishWipe();
  RestoredReplica promised;
  promised.promise = replica_->promise();
  MakeReplica();
  replica_->Restore(std::move(promised));
  ApplyView(std::shared_ptr(view_));
}

void Shard::MakeReplica() {
  replica_.emplace(Replica::Options{.shard = options_.id,
                                    .self = options_.self,
                                    .signs = options_.peer_signs},
                   *this, *options_.port);
}

}  // namespace paramo
