// One shard on this server: the class in the middle of the data path. It owns
// the strand and the order of the steps; its members own the state.
//   shard_push.cc       fence, exactly-once, validate, append
//   shard_apply.cc      what a committed record does: the same on every replica
//   shard_pull.cc       fence, sync gate, gather
//   shard_lifecycle.cc  configuration; catalogue and members become records
//   shard_state.cc      non-row state, saved and restored
//   shard_flush.cc      dirty rows and non-row state to the store
//   shard_cold.cc       requests and records that need evicted rows
//   shard_checkpoint.cc replacing or deleting this replica's data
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
#include "server/shard/bootstrap.h"
#include "server/shard/cluster_view.h"
#include "server/shard/counters.h"
#include "server/shard/cut_limits.h"
#include "server/shard/rounds/round_board.h"
#include "server/shard/rounds/round_hints.h"
#include "server/shard/rounds/round_memory.h"
#include "server/shard/rows/announced_rows.h"
#include "server/shard/rows/cold_row_loader.h"
#include "server/shard/rows/flush_progress.h"
#include "server/shard/rows/row_evictor.h"
#include "server/shard/rows/row_expirer.h"
#include "server/shard/rows/row_limiter.h"
#include "server/shard/section_task.h"
#include "server/shard/sessions/job_table.h"
#include "server/shard/sessions/session_table.h"
#include "server/shard/shard_port.h"
#include "server/shard/shard_replay.h"
#include "server/shard/shard_tables.h"
#include "server/shard/table_follower.h"
#include "server/shard/waiting.h"
#include "server/store/write_behind.h"
#include "server/table/table_shard.h"

namespace paramo {

namespace v1 {
class ShardState;
}  // namespace v1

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
//   5. The round of the last applied record may be unfinished (closed_round.h).
//      A pull applies the rows that it reads, and anything else that uses rows
//      calls FinishRound first. No row is evicted until then.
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
  void Post(F function) {
    strand_.PostFunction([this, function = std::move(function)]() mutable {
      FinishRound();
      function();
    });
  }
  // Posts WithReplica(event), which does not wait for an unfinished round. So
  // the event may use the replica, Expire and ExpireRows, but read no rows.
  template <typename Event>
  void PostToReplica(Event event) {
    strand_.PostFunction([this, event = std::move(event)]() mutable {
      deferral_ = Deferral::kIfPullsWait;
      WithReplica(std::move(event));
      deferral_ = Deferral::kNever;
    });
  }

  // True once for each unfinished round (invariant 5). Any Post finishes it.
  bool ClaimUnfinishedRound() { return hints_.ClaimUnfinished(); }
  const RoundHints& round_hints() const { return hints_; }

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
  // max_rows. Called every tick with the time in seconds since 1970.
  void ExpireRows(uint32_t now);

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
    return wants_flush_.load(std::memory_order_relaxed);
  }
  double MemoryPressure() const override {
    return memory_pressure_.load(std::memory_order_relaxed);
  }

  // ---- Checkpoints for learners (strand; shard_checkpoint.cc) ---------------

  // On a primary, each Queue is followed by one Begin and one End. The rows
  // are read with a TableScan.
  struct Checkpoint {
    Lsn lsn = 0;
    std::string state;                                 // as of lsn
    std::vector<std::pair<TableId, uint32_t>> tables;  // with admit_after
  };
  void QueueCheckpoint();
  Checkpoint BeginCheckpoint();
  void EndCheckpoint();
  Lsn newest_deletion() const { return tables_.newest_deletion(); }

  // Whether `peer` should get a checkpoint instead of records that are spread
  // over `log_bytes` of the server's log.
  bool CopyIsCheaper(const ReplicaId& peer, uint64_t log_bytes) const;

  // Errors: DATA_LOSS  `state` is of another shard or format
  absl::Status CheckState(const v1::ShardState& state) const;
  // Whether this replica is a learner in the term of a checkpoint of `epoch`.
  bool TakesCheckpointOf(HistoryId history, Epoch epoch) const;
  // The disk has no room for a checkpoint with `state`. Deletes this learner's
  // outdated copy if it holds a table that was dropped to make room.
  void MakeRoomFor(const v1::ShardState& state);
  // False while the disk is full and no checkpoint is arriving.
  bool MayInstall() const;

  // From BeginInstall until Install or AbortInstall nothing is flushed.
  absl::Status BeginInstall(HistoryId history, Epoch epoch);
  // Precedes the store's last write, which replaces the replica's own rows and
  // state. If Install then fails, the replica stops.
  absl::Status ConfirmInstall(const v1::ShardState& state);
  void AbortInstall();
  absl::Status Install(const v1::ShardState& state,
                       std::vector<std::unique_ptr<TableShard>> tables);

  // ---- Snapshots (strand; used by server/snapshot) --------------------------

  // Queues the pushes and round closes beyond `limits`, which the server's
  // shards share. Null ends the hold. Pulls and contributions are never held.
  void SetHold(std::shared_ptr<const CutLimits> limits);
  // The newest view's version if this server serves the shard by it, else 0.
  uint64_t served_version() const {
    return serving_ != Serving::kNothing && IsInForce() ? view_->version : 0;
  }
  const SessionTable& sessions() const { return sessions_; }
  const JobTable& jobs() const { return jobs_; }
  TableShard* mutable_table(TableId id) { return tables_.Find(id); }

  ShardReport Report() const;  // strand
  // Strand. Whether this server answers the shard's pulls.
  bool serving() const { return serving_ != Serving::kNothing; }
  // Strand; null when not there.
  const TableShard* table(TableId id) const { return tables_.Find(id); }
  const ShardTables& tables() const { return tables_; }

  // ReplicaListener.
  void Apply(const Record& record) override;
  bool Ready(const Record& record) override;
  bool IsBacklogged() const override;
  bool HasRoomFor(const Record& record) const override;
  bool MayCatchUp() const override;
  Lsn NewestDrop() const override { return tables_.newest_drop(); }
  bool IsReadableBy(const ReplicaId& peer, const Record& record) const override;
  bool HoldsDroppedTable() const;
  // A record keeps its whole request charged to the budget for requests.
  bool IsShortOfMemory() const override {
    return options_.round_memory->IsNearlyFull();
  }
  void Prefetch(const Record& record) override;
  void OnServing(Serving serving) override;
  void OnTruncated(Lsn lsn) override;
  std::optional<uint64_t> Checksum() override;
  bool HasChecksum() override;
  void OnStopped(const absl::Status& status) override;
  void OnVoid() override;
  void OnReplayed() override;
  Lsn NewestChange() override { return tables_.newest_stored(); }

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
  void AnswerDuplicate(SectionTask* task, const Session& session);
  Refusal CheckMember(SessionId session) const;
  void TakeHeld(SessionId session);
  Refusal Validate(SectionTask& task);
  Refusal ListBundle(SectionTask& task) const;
  bool RejectsAlone(SectionTask& task, TablePart& part, const Refusal& refusal);
  Durability DurabilityOf(const SectionTask& task) const;
  Refusal CheckLogRoom(const SectionTask& task) const;

  // shard_apply.cc
  absl::Status ApplyRecord(const Record& record, SectionTask* task);
  absl::Status ApplyPush(const Record& record, SectionTask* task);
  absl::Status ApplyRefusal(const Record& record, SectionTask* task);
  absl::Status ApplyCatalogue(const Record& record);
  absl::Status ApplyMembership(const Record& record);
  absl::Status ApplyRoundClose(const Record& record);
  void FinishRound();
  absl::Status ApplySession(const Record& record);
  absl::Status Decode(const Record& record, SectionTask& push) const;
  absl::StatusOr<Session*> SessionOf(const wire::SectionHeader& header);
  wire::Outcome ApplyGradient(SectionTask& task, const JobMember* membership,
                              Lsn lsn);
  void Settle(const wire::SectionHeader& header);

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
  std::string SaveState() const;
  std::string SaveTail() const;
  absl::Status ReplaceState(const v1::ShardState* state,
                            std::vector<std::unique_ptr<TableShard>> tables);

  // shard_flush.cc
  void Give(ShardFlush flush, const std::function<void(ShardFlush)>& done);
  void ReleaseLog();
  bool StoresTail() const;
  bool TailIsDue() const;
  void LeaveLog();
  void UpdateDirty();  // after anything that may have changed dirty_

  // shard_cold.cc
  using HeldRows = ColdRowLoader::HeldRows;
  Refusal HoldPushedRows(SectionTask& task);
  bool HoldPulledRows(SectionTask* task, bool waited);
  void WaitForRows(SectionTask* task);
  void PrefetchRows(const SectionTask& task);
  bool ReadyForPush(const Record& record);
  bool ReadyForRound(const Record& record);
  bool AreReady(absl::Span<const TableKeys> parts);
  void StartFetch(uint64_t fetch, const ColdTables& rows);
  void OnFetched(uint64_t fetch, FetchedRows fetched);
  void ResumeLoaded(absl::FunctionRef<bool(const SectionTask&)> may_resume);
  bool MustWaitForStore() const;
  void KeepBudgets();

  // shard_checkpoint.cc
  void WipeWhenQuiet();
  std::unique_ptr<Replica> MakeReplica();

  // Makes a record; `task`, if any, is answered when it is applied.
  void Append(RecordKind kind, Rope payload, Durability level,
              SectionTask* task = nullptr);
  const ShardConfig& config() const { return replica_->config(); }
  Lsn appended() const { return replica_->last(); }
  SectionTask* TakeWaiting(Lsn lsn);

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

  // Touched on the strand only. First what every replica has, as of applied_.
  Lsn applied_ = 0;
  RecordHeader applied_header_;  // of record applied_
  ShardTables tables_;
  SessionTable sessions_;
  JobTable jobs_;
  std::unique_ptr<ClosedRound> unfinished_;  // or null

  // Then this server's own.
  Serving serving_ = Serving::kNothing;
  bool stopping_ = false;  // the server is
  Deferral deferral_ = Deferral::kNever;
  RoundHints hints_;
  Bootstrap bootstrap_;
  std::optional<ShardReplay> replay_;
  std::shared_ptr<const ClusterView> view_;
  std::unique_ptr<Replica> replica_;
  Ring<Waiting> waiting_;  // in lsn order
  // Tables and members that a view brought are there when record proposed_ is
  // applied; requests that come meanwhile wait for it.
  Lsn proposed_ = 0;
  TableFollower follower_{tables_};
  LsnWaiters behind_;
  std::shared_ptr<const CutLimits> hold_;  // null outside a snapshot's cut
  ColdRowLoader cold_;
  AnnouncedRows announced_{tables_, cold_, *options_.counters};
  RowEvictor evictor_;
  RowExpirer expirer_;
  RowLimiter limiter_;
  Lsn expiring_ = 0;  // the last record that ExpireRows appended
  FlushProgress flush_{tables_};
  bool summing_ = false;       // a task that continues the checksum is posted
  bool evicting_ = false;      // a task that continues eviction is posted
  bool awaits_store_ = false;  // the next record waits for memory

  // Written on the strand, read by write-behind; relaxed, a hint.
  std::atomic<size_t> dirty_{0};
  std::atomic<uint64_t> unstored_bytes_{0};
  std::atomic<bool> wants_flush_{false};
  std::atomic<double> memory_pressure_{0};
  // Release when written: who reads it finds the rounds noted before it.
  std::atomic<uint64_t> in_force_{0};
};

}  // namespace paramo
