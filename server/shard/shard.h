// One shard on this server: the class in the middle of the data path. It owns
// the strand and the order of the steps; its members own the state.
//   shard_push.cc       fence, exactly-once, validate, append
//   shard_apply.cc      a committed record: rows, apply, resume requests
//   shard_pull.cc       fence, sync gate, gather
//   shard_lifecycle.cc  configuration; catalogue and members become records
//   shard_state.cc      restore, replay, checksum, replace
//   shard_flush.cc      dirty rows and non-row state to the store
//
//   push:  Submit -> [strand] fence -> session -> validate -> rows -> append
//                                     committed -> rows -> apply -> answer
//   pull:  Submit -> [strand] fence -> validate -> gate -> rows -> gather ->
//   done
//                                                   `-> parked -> gate ...
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/status.h"
#include "common/base/ids.h"
#include "common/base/ring.h"
#include "common/clock/clock.h"
#include "common/strand/strand.h"
#include "server/replication/replica.h"
#include "server/shard/checkpoint_transfer.h"
#include "server/shard/cluster_view.h"
#include "server/shard/counters.h"
#include "server/shard/cut_limits.h"
#include "server/shard/replicated_state.h"
#include "server/shard/rounds/round_board.h"
#include "server/shard/rounds/round_memory.h"
#include "server/shard/rows/flush_progress.h"
#include "server/shard/rows/row_residency.h"
#include "server/shard/section_task.h"
#include "server/shard/shard_port.h"
#include "server/shard/shard_replay.h"
#include "server/shard/table_follower.h"
#include "server/shard/tick_need.h"
#include "server/shard/waiting.h"
#include "server/store/write_behind.h"
#include "server/table/table_shard.h"

namespace paramo {

// What one shard tells about itself.
struct ShardReport {
  ShardId shard = 0;
  bool serving = false;
  const char* role = "";
  Epoch epoch = 0;
  HistoryId history = 0;
  Lsn lsn = 0;       // applied
  LogPosition last;  // of the log
  uint64_t rows = 0;
  uint64_t resident_rows = 0;  // of them, those in memory
  uint64_t dirty_rows = 0;
  uint64_t bytes = 0;
  uint64_t sessions = 0;
  uint64_t parked = 0;
};

// Owned by the server for its whole life, whether it serves the shard or not.
//
// Invariants
//   1. Rows, tables, sessions, jobs and members change by applied records
//      alone, in lsn order, each once, and only when committed: so they are
//      the same on every replica and after a replay of the log.
//   2. A push answers after its record is applied (or accumulated).
//   3. Nothing here waits: what must wait is parked, and answered by the event
//      that frees it or by its deadline.
//   4. Every task that was submitted is done exactly once.
//   5. The round of the last applied record may be unfinished: see
//      ReplicatedState. No row is evicted until it is finished.
//
// Threads: Submit to round_hints, Collect, Flushed and DirtyRows from any;
// everything else runs on the strand.
class Shard final : public ReplicaListener, public FlushSource {
 public:
  struct Options {
    ShardId id = 0;
    uint32_t shard_count = 0;
    ReplicaId self;  // this server
    const Clock* clock = nullptr;
    const Calendar* calendar = nullptr;  // stamps the rows
    ShardCounters* counters = nullptr;
    // Pulls parked on this server, all shards together; at most
    // kParkedPullsMax.
    std::atomic<size_t>* parked = nullptr;
    RoundBoard* rounds = nullptr;
    RoundMemory* round_memory = nullptr;
    ShardPort* port = nullptr;
    const RowStore* store = nullptr;  // see TableShard::SetStore
    RowMemory* row_memory = nullptr;  // null: no limit
    PeerSigns* peer_signs = nullptr;  // or null
    bool log_everything = false;      // also what only memory must keep
    // A round of at most this many rows is finished by the task that closes it.
    size_t small_round_rows = 0;
  };

  explicit Shard(const Options& options);
  ~Shard() override;

  ShardId id() const { return options_.id; }
  uint32_t shard_count() const { return options_.shard_count; }
  RowMemory* row_memory() const { return options_.row_memory; }

  // Takes a section; task->done is called when it is answered.
  void Submit(SectionTask* task) { strand_.Post(task); }
  static void RunTask(StrandTask* task);  // the Run of every SectionTask

  // Runs `function` on the strand.
  template <typename F>
  void Post(F function, TaskName name = {}) {
    auto task = [this, function = std::move(function)]() mutable {
      state_.FinishRound();
      function();
    };
    strand_.PostFunction(std::move(task), name);
  }
  // Posts WithReplica(event), which does not wait for an unfinished round. So
  // the event may use the replica, Expire and ExpireRows, but read no rows.
  template <typename Event>
  void PostToReplica(Event event, TaskName name = {}) {
    auto task = [this, event = std::move(event)]() mutable {
      deferral_ = Deferral::kIfPullsWait;
      WithReplica(std::move(event));
      deferral_ = Deferral::kNever;
    };
    strand_.PostFunction(std::move(task), name);
  }

  // Starts to load the fields of the shard and its replica. A loop over shards
  // calls this for the next one. Any thread.
  void PrefetchFields() const;

  // True once for each unfinished round (invariant 5). Any Post finishes it.
  bool ClaimUnfinishedRound() { return state_.hints().ClaimUnfinished(); }
  const RoundHints& round_hints() { return state_.hints(); }

  // ---- Lifecycle (strand) ---------------------------------------------------

  // What was read from the store and the log, before anything else. The rows
  // are of the state's tables and at least as new as the state.
  struct Stored {
    const v1::ShardState* state = nullptr;  // null: nothing is stored
    std::vector<std::unique_ptr<TableShard>> tables;
    Promise promise;
    std::vector<Record> log;   // chained; what is behind the state counts
    bool log_damaged = false;  // records are missing behind some of those
    bool rows_lost = false;    // none of the above can be had any more
    bool incomplete = false;   // see RestoredReplica
    // If set, `log` is empty and the records follow through Replay.
    std::optional<ShardReplay> replay;
  };
  // Errors: DATA_LOSS  of another shard or format, or a gap in the log
  absl::Status Restore(Stored stored);
  // Applies the next committed records, at least one. The shard refuses
  // requests and adopts no configuration until FinishReplay. If the replica
  // stops, replaying() becomes false and both methods do nothing.
  // Errors: DATA_LOSS  the records do not continue the shard's last one
  absl::Status Replay(std::vector<Record> records);
  // Takes the rest of the log, which may be uncommitted, and the newest view.
  void FinishReplay(std::vector<Record> tail);
  bool replaying() const { return replay_.has_value(); }

  // Brings configuration, tables and members to `view`.
  void ApplyView(std::shared_ptr<const ClusterView> view);

  // Of the replica, on the strand: what it asked of the port has happened.
  template <typename Event>
  void WithReplica(Event event) {
    event(*replica_, options_.clock->Now());
    RunBehind();
    UpdateDirty();
  }
  const Replica& replica() const { return *replica_; }
  const ColdRowLoader& loader() const { return residency_.loader(); }
  bool is_held_for_cut() const { return hold_ != nullptr; }
  const Strand& strand() const { return strand_; }  // any thread
  Strand& strand() { return strand_; }

  // Version of the newest view whose tables and members are applied here, if
  // this server is the shard's primary. Any thread.
  uint64_t version_in_force() const {
    return in_force_.load(std::memory_order_acquire);
  }

  // Starts to load evicted rows that a client will use soon.
  void Announce(const Announcement& announcement);

  // Answers parked and held work whose deadline has passed.
  void Expire(absl::Duration now);
  void ExpireNow() { Expire(options_.clock->Now()); }

  // On a primary, logs the deletion of some rows that have expired or exceed
  // max_rows. Called every tick. Rows expire only if `now` is agreed.
  void ExpireRows(Date now);

  // Shrinks the sessions that have become idle. Called every tick.
  void AgeSessions(absl::Duration now, const ClosedSessions& closed = {});

  TickNeed NeedOfTicks() const;

  // Refuses everything from now on; parked and held work is answered.
  void StopServing();

  // Nothing is left of the shard in the log and the store: a new replica
  // begins.
  void Wiped();

  // ---- Write-behind and admin -----------------------------------------------

  void Collect(size_t rows_max, std::function<void(ShardFlush)> done) override;
  void CollectLeaving(size_t rows_max,
                      std::function<void(ShardFlush)> done) override;
  void Flushed(const ShardFlush& flush, const absl::Status& status) override;
  size_t DirtyRows() const override {
    return dirty_.load(std::memory_order_relaxed);
  }
  uint64_t UnstoredLogBytes() const override {
    return unstored_bytes_.load(std::memory_order_relaxed);
  }
  bool WantsFlush() const override {
    return residency_.flush_need() == FlushNeed::kUrgent;
  }
  bool JoinsFlush() const override {
    return residency_.flush_need() != FlushNeed::kNone;
  }
  double MemoryPressure() const override { return residency_.pressure(); }

  // ---- Checkpoints for learners (strand) ------------------------------------

  CheckpointTransfer& checkpoints() { return checkpoints_; }
  // The disk has no room for a checkpoint with `state`. Deletes this learner's
  // outdated copy if it holds a table that was dropped to make room.
  void MakeRoomFor(const v1::ShardState& state);

  // Whether this server has no copy of the shard from before a record that a
  // primary applied in `epoch` of `history`. Starts to delete such a copy if
  // the shard's configuration no longer names this server, and `may_discard`.
  bool CatchUpOrDiscard(Epoch epoch, HistoryId history, Lsn lsn,
                        bool may_discard);
  // Rule 3.17. Starts to delete this copy if the configuration of `epoch` is
  // the newest one, has the copy's history and does not name this replica.
  void DeleteLeftover(Epoch epoch);

  // ---- Snapshots (strand; used by server/snapshot) --------------------------

  // Queues the pushes and round closes beyond `limits`, which the server's
  // shards share. Null ends all holds. Pulls are never held.
  void SetHold(std::shared_ptr<const CutLimits> limits);
  std::vector<wire::SectionHeader> ListHeldPushes();
  // The newest view's version if this server serves the shard by it, else 0.
  uint64_t served_version() const {
    return serving_ != Serving::kNothing && IsInForce() ? view_->version : 0;
  }
  const ReplicatedState& state() const { return state_; }
  const JobTable& jobs() const { return state_.jobs(); }
  TableShard* mutable_table(TableId id) { return state_.tables().Find(id); }

  ShardReport Report() const;  // strand
  // Strand. Whether this server answers the shard's pulls.
  bool serving() const { return serving_ != Serving::kNothing; }
  // Strand; null when not there.
  const TableShard* table(TableId id) const { return state_.tables().Find(id); }
  const ShardTables& tables() const { return state_.tables(); }
  // What a new copy of its rows takes, without the tables that were dropped.
  uint64_t EstimateDiskBytes() const;

  // ReplicaListener.
  void Apply(const Record& record) override;
  bool Ready(const Record& record) override;
  bool IsBacklogged() const override;
  bool HasRoomFor(const Record& record) const override;
  bool MayCatchUp() const override;
  Lsn NewestDrop() const override { return state_.tables().newest_drop(); }
  // A record keeps its whole request charged to the budget for requests.
  bool IsShortOfMemory() const override {
    return options_.round_memory->IsNearlyFull();
  }
  void Prefetch(const Record& record) override { residency_.Prefetch(record); }
  void OnServing(Serving serving) override;
  void OnTruncated(Lsn lsn) override;
  std::optional<uint64_t> Checksum() override;
  bool HasChecksum() override;
  void OnStopped(const absl::Status& status) override;
  void OnVoid() override { checkpoints_.RequestWipe(); }
  void OnJudged(const ReturnCase& judged) override;
  void OnReplayed() override;
  Lsn NewestChange() override { return state_.tables().newest_stored(); }

 private:
  // A push between append and apply, on the server that appended it.
  struct Waiting {
    Lsn lsn = 0;
    SectionTask* task = nullptr;
  };

  // Whether the running task may leave a round unfinished.
  enum class Deferral { kNever, kIfPullsWait, kAlways };

  void Handle(SectionTask* task);

  // shard_push.cc
  void Push(SectionTask* task);
  void HandleFresh(SectionTask* task, SessionGate* gate);
  void AppendPush(SectionTask* task);
  void AnswerDuplicate(SectionTask* task, const Session& session);
  void TakeHeld(SessionId session);
  Refusal Validate(SectionTask& task);
  Refusal ListBundle(SectionTask& task) const;
  Durability DurabilityOf(const SectionTask& task) const;
  Refusal CheckLogRoom(const SectionTask& task) const;

  // shard_apply.cc
  absl::Status ApplyAndResume(const Record& record, SectionTask* task);
  void Settle(const wire::SectionHeader& header);
  void ResumeJob(ShardJob& job, RecordKind kind);

  // shard_pull.cc
  void Pull(SectionTask* task);
  Refusal CheckPull(const SectionTask& task) const;
  Refusal CheckPulledPart(const SectionTask& task, TablePart& part) const;
  Lsn NeededLsn(const SectionTask& task) const;
  SectionTask* PushBefore(const SectionTask& pull);
  void Gather(SectionTask* task);
  std::optional<Lsn> RefreshedSince(const wire::SectionHeader& header) const;
  bool AnswerParked(ShardJob& job);
  void RefuseDeparted(ShardJob& job);

  // shard_lifecycle.cc
  Refusal Fence(const SectionTask& task) const;
  bool IsNamedPrimary() const;
  void ProposeChanges();
  void StepDown();
  void ProposeEndOfSessions(const ShardConfig& config);
  void ProposeRelease();
  void ProposeMembers(const JobView& view);
  void RetireJobs();
  void AppendDeletion(RowExpirer::Batch& batch);
  RowExpirer::KeySet KeysInUse(TableId table) const;
  bool IsInForce() const;
  void Propose(RecordKind kind, std::string payload);
  bool MayCloseRound(const ShardJob& job) const;
  void CloseCompleteRounds(ShardJob& job);
  void AppendClose(const ShardJob& job);
  void RunBehind();
  void FailWaiting(const Refusal& refusal);

  // shard_state.cc
  std::string SaveTail() const;
  absl::Status ReplaceState(const v1::ShardState* state,
                            std::vector<std::unique_ptr<TableShard>> tables);
  bool HoldsDroppedTable() const;
  void MakeReplica();

  // shard_flush.cc
  void Give(ShardFlush flush, const std::function<void(ShardFlush)>& done);
  void ReleaseLog();
  bool StoresTail() const;
  bool TailIsDue() const;
  void LeaveLog();
  void UpdateDirty();  // after anything that may have changed dirty_

  // Makes a record; `task`, if any, is answered when it is applied.
  void Append(RecordKind kind, Rope payload, Durability level,
              SectionTask* task = nullptr);
  const ShardConfig& config() const { return replica_->config(); }
  Lsn applied() const { return state_.applied(); }
  Lsn appended() const { return replica_->last(); }
  SectionTask* WaitingFor(Lsn lsn) const;  // `lsn` is the next to apply

  // Ends a task: fills the reply's common fields and calls done.
  void Finish(SectionTask* task);
  void RunFollowers(const std::vector<SectionTask*>& pulls);
  void Refuse(SectionTask* task, const Refusal& refusal);
  void RefusePart(SectionTask* task, const TablePart& part,
                  const Refusal& refusal);
  void RefuseAll(const std::vector<SectionTask*>& tasks,
                 const Refusal& refusal);
  void NoteRefusal(wire::SectionReply& reply, const Refusal& refusal);

  // Fixed at construction.
  const Options options_;
  Strand strand_;
  PullParking parking_;

  // Touched on the strand only.
  ReplicatedState state_;
  Serving serving_ = Serving::kNothing;
  bool stopping_ = false;  // the server is
  Deferral deferral_ = Deferral::kNever;
  std::optional<ShardReplay> replay_;
  std::shared_ptr<const ClusterView> view_;
  std::optional<Replica> replica_;  // inline, for PrefetchFields; never empty
  Ring<Waiting> waiting_;  // in lsn order
  // Tables and members that a view brought are there when record proposed_ is
  // applied; requests that come meanwhile wait for it.
  Lsn proposed_ = 0;
  TableFollower follower_{state_.tables()};
  LsnWaiters behind_;
  std::shared_ptr<const CutLimits> hold_;  // null outside a snapshot's cut
  Lsn expiring_ = 0;  // the last record that ExpireRows appended
  Lsn hinted_progress_ = 0;  // applied + appended, as of the round hints
  absl::Duration age_sessions_at_ = -absl::InfiniteDuration();
  FlushProgress flush_{state_.tables()};
  CheckpointTransfer checkpoints_;
  RowResidency residency_;
  bool summing_ = false;  // a task that continues the checksum is posted

  // Written on the strand, read by write-behind; relaxed, a hint.
  std::atomic<size_t> dirty_{0};
  std::atomic<uint64_t> unstored_bytes_{0};
  // Release when written: who reads it finds the rounds noted before it.
  std::atomic<uint64_t> in_force_{0};
};

}  // namespace paramo
