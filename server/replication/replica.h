// Replication of one shard: steps 3 and 4 of the data path, as a pure state
// machine. No threads, clock, socket or disk: messages and time in, effects
// out. Rules: docs/internals/replication.md. Split by verb:
//   replica.cc             life, dispatch, log reports, applying, stopping
//   replica_append.cc      primary: append, send, commit
//   replica_ack.cc         primary: acknowledgements, catching up
//   replica_backup.cc      follower: match, truncate, append, acknowledge
//   replica_takeover.cc    promises, configurations, becoming primary
//   replica_membership.cc  peers, joins, drops, reports
//   replica_evidence.cc    positions, outdated copies, conflicts
//
//   primary                              backup
//   Append -> WriteLog
//          -> kAppend(records) --------> chain fits? -> WriteLog
//             OnLogged                                  OnLogged
//             <------------------------------- kAck(have)
//   every required one has it: commit -> Apply -> (reply)
//          -> kAppend(committed) ------> Apply
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/base/ids.h"
#include "common/base/limits.h"
#include "common/clock/stall_watch.h"
#include "server/replication/config.h"
#include "server/replication/message.h"
#include "server/replication/peer.h"
#include "server/replication/peer_signs.h"
#include "server/replication/restart_check.h"
#include "server/replication/seeded_bugs.h"
#include "server/replication/tail.h"

namespace paramo {

struct ReturnCase;

// What a replica made of a message. Around losses and failovers some are not
// taken in a healthy cluster too; none is ever kDiverged.
enum class PeerVerdict {
  kTaken,
  kNotHeld,    // of a shard, or a history of it, that is not here
  kOtherTerm,  // from nobody whom this replica hears in its term
  kGap,        // what comes before it is not here
  kMalformed,  // records not chained, or an acknowledgement of none there is
  kConflict,   // another record is in its place, not committed
  kDiverged,   // another record or state is here for good
};
inline constexpr size_t kPeerVerdictCount = 7;

// The shard. Called from within the replica's methods.
class ReplicaListener {
 public:
  virtual ~ReplicaListener() = default;
  // A committed record; in lsn order, each once, on every replica. May call
  // Append and Stop, and nothing else of the replica that changes it.
  virtual void Apply(const Record& record) = 0;
  // Whether Apply may be called with it, the next one. If not, nothing is
  // applied until Resume. May call Stop.
  virtual bool Ready(const Record& /*record*/) { return true; }
  // Apply may come with it soon, or never: it was received from a primary, or
  // is behind one that is not ready.
  virtual void Prefetch(const Record& /*record*/) {}
  // Whether committed records are waiting for memory. A follower takes no more
  // records until they are applied.
  virtual bool IsBacklogged() const { return false; }
  // Whether a follower may log this record now. If not, it is sent again.
  virtual bool HasRoomFor(const Record& /*record*/) const { return true; }
  // Whether a learner may respond to its primary, and so come to be in sync.
  virtual bool MayCatchUp() const { return true; }
  // The last applied record that dropped a table; 0 if none is known.
  virtual Lsn NewestDrop() const { return 0; }
  // Whether the applied records kept for lagging peers must be released. Those
  // peers are then served from the log.
  virtual bool IsShortOfMemory() const { return false; }
  // What this server may do changed. Not kNothing: the takeover is complete
  // and the whole tail is applied. May call Append.
  virtual void OnServing(Serving serving) = 0;
  // Appended records above `lsn` are void; none of them was applied.
  virtual void OnTruncated(Lsn lsn) = 0;
  // Rolling checksum of the state as of the last record given to Apply.
  // Nothing while that state is not whole: records are parked, or rows are
  // newer than the record (rule 4.5). Such a replica is not compared and does
  // not join.
  virtual std::optional<uint64_t> Checksum() = 0;
  // Called for every acknowledgement, so it should avoid computing the sum.
  virtual bool HasChecksum() { return Checksum().has_value(); }
  // Divergence or damage. The replica does nothing any more; it is never
  // repaired silently.
  virtual void OnStopped(const absl::Status& status) = 0;
  // What is here may not go on: it is of another history (rule 3.10), or lacks
  // what only memory had. This replica does nothing any more: wipe the data,
  // then make a new one. Repeated.
  virtual void OnVoid() = 0;
  // This copy has records and is out of sync. From now on it is kept, or its
  // primary may overwrite it.
  virtual void OnJudged(const ReturnCase& /*judged*/) {}
  // Every record given to Replica::Replay so far is applied.
  virtual void OnReplayed() {}
  // The state may hold changes of records up to here that Apply has yet to
  // give, or never will when the log has lost them.
  virtual Lsn NewestChange() { return 0; }
};

// The world. Nothing here calls the replica back from within: answers come
// later, on the strand.
class ReplicaEffects {
 public:
  virtual ~ReplicaEffects() = default;
  // Records and marks (truncate, restart), sealed, in the order of the calls;
  // a later one is never durable without those before it. OnLogged follows.
  // True: all of them would outlive the process already, as if it had said
  // kWritten.
  virtual bool WriteLog(const Record& record, Durability level) = 0;
  // OnPromiseSaved follows when it would survive a power loss.
  virtual void SavePromise(const Promise& promise) = 0;
  // May be lost, late, doubled, out of order.
  virtual void Send(const ReplicaId& to, PeerMessage message) = 0;
  // The next message has `bytes` of records that were sent before (rule 3.16).
  virtual void CountResent(size_t /*bytes*/) {}
  // The next message has `bytes` of records for a learner that is catching up.
  virtual void CountCopied(size_t /*bytes*/) {}
  virtual void Report(const ReplicaReport& report) = 0;
  // Records from `from` on, for `peer`: OnLogRead or OnLogCut follows.
  virtual void ReadLog(const ReplicaId& peer, Lsn from, size_t bytes_max) = 0;
  // The log does not reach back: send `learner` the state as of some lsn of
  // the shard's choice, and keep the log from there on. There the shard calls
  // OnCheckpointInstalled; here OnCheckpointSent or OnCheckpointFailed.
  virtual void SendCheckpoint(const ReplicaId& learner) = 0;
  // How many more bytes of records the rebuild limit lets `learner` have now:
  // between `bytes_min` and `bytes_max`, or 0.
  virtual size_t GrantToLearner(const ReplicaId& /*learner*/,
                                size_t /*bytes_min*/, size_t bytes_max) {
    return bytes_max;
  }
};

// What a server found when it started.
struct RestoredReplica {
  HistoryId history = 0;
  Promise promise;      // as saved last
  LogPosition applied;  // of the state: all of it is committed
  // The log's records behind it, chained; every one of them is synced.
  std::vector<Record> tail;
  // What the log held behind them is lost: nothing can follow them there.
  bool log_damaged = false;
  // The records follow through Replay and FinishReplay, and `tail` is empty.
  bool replays = false;
  // The state includes records whose payloads the log lacked (rule 3.11).
  bool incomplete = false;
  // It was read from the disk, which may have gone back (rule 3.18).
  bool restarted = false;
};

// Owned by the shard, used on its strand only. One history in its life, but
// for the replica that a new one is based on.
//
// Invariants
//   1. Applied <= committed; committed records are on every member of in_sync.
//   2. Nothing at or below committed is ever truncated.
//   3. Within a term a follower keeps what it acknowledged.
//   4. Nothing is answered or appended under a promise that is not durable.
class Replica {
 public:
  struct Options {
    ShardId shard = 0;
    ReplicaId self;
    size_t tail_bytes_max = kTailBytesMax;
    PeerSigns* signs = nullptr;  // null: it knows of none but its own
    SeededBugs bugs = {};
  };

  // `listener` and `effects` outlive it. `now` is steady time; it never
  // decreases over the calls.
  Replica(const Options& options, ReplicaListener& listener,
          ReplicaEffects& effects);

  // Once, before anything else; not at all for a shard that is new here.
  void Restore(RestoredReplica restored);
  // After a Restore with `replays`: applies the next records of the log, which
  // are known to be committed. OnReplayed follows, possibly before this
  // returns, unless the replica stops.
  void Replay(std::vector<Record> records);
  // Ends the replay with the rest of the log, which may be uncommitted.
  // Configure must not be called before this.
  void FinishReplay(std::vector<Record> tail);

  // ---- The shard ------------------------------------------------------------

  // Appends a record and returns its lsn, which is last() + 1 as of the call.
  // Only while serving() is not kNothing. With nobody to wait for, the record
  // may be applied before this returns. So many of the payload's last bytes
  // may be `unlogged`: lost with the memory of all replicas.
  Lsn Append(RecordKind kind, Rope payload, Durability level,
             absl::Duration now, size_t unlogged = 0);
  // Whether so many bytes may be appended; asked before a push is taken.
  bool HasRoom(size_t bytes) const {
    return uncommitted_bytes_ + bytes <= options_.tail_bytes_max;
  }
  // The shard cannot go on (a fetch error on a committed record, a damaged
  // row): as if the replica had found a divergence.
  void Stop(const absl::Status& status);
  // The record that was not ready may be.
  void Resume();
  // What is behind applied() is stored with the state: the log need not have it
  // until this replica takes or appends another record, which puts it back
  // there. Does nothing unless it is left alone; may be repeated.
  void LeaveLog();
  // Whether some stored rows cannot be read. While that lasts, the replica asks
  // the coordinator to replace it with a copy (rule 3.13).
  void SetDamaged(bool damaged);
  // This server cannot store well any more: a backup asks to be dropped.
  void Leave() { leaving_ = true; }
  // Returns whether a checkpoint of `lsn` can be installed. If so, that stays
  // true: nothing is committed until OnCheckpointInstalled or CancelCheckpoint.
  bool ExpectCheckpoint(Lsn lsn);
  void CancelCheckpoint() { expects_checkpoint_ = false; }
  // A checkpoint's state is installed; Apply goes on behind `at`, which must
  // be above committed(). Only for a learner.
  void OnCheckpointInstalled(const LogPosition& at, absl::Duration now);

  // ---- Events ---------------------------------------------------------------

  // Every newer state of the shard, fencing ones too; repeats are harmless.
  void Configure(const ShardConfig& config, absl::Duration now);
  void OnPromiseSaved(const Promise& promise, absl::Duration now);
  // The log's own reports, in its order: everything written up to the record
  // or mark with `lsn` has `level` (kWritten, later perhaps kSynced).
  void OnLogged(Lsn lsn, Durability level, absl::Duration now);
  // With kLater a backup acknowledges without applying what the message has
  // committed, up to kUnappliedBytesMax. The caller then calls ApplyDeferred.
  enum class Applying { kNow, kLater };
  PeerVerdict OnMessage(const ReplicaId& from, PeerMessage message,
                        absl::Duration now, Applying applying = Applying::kNow);
  void ApplyDeferred();
  void OnLogRead(const ReplicaId& peer, std::vector<Record> records,
                 absl::Duration now);
  void OnLogCut(const ReplicaId& peer, absl::Duration now);
  void OnCheckpointSent(const ReplicaId& learner, Lsn lsn, absl::Duration now);
  void OnCheckpointFailed(const ReplicaId& learner, absl::Duration now);
  // Every 5 to 10 ms: heartbeats, silence, reports.
  void Tick(absl::Duration now);

  // ---- Reading --------------------------------------------------------------

  Role role() const { return role_; }
  Serving serving() const { return serving_; }
  const ShardConfig& config() const { return config_; }
  const Promise& promise() const { return promised_; }
  HistoryId history() const { return history_; }  // 0: none yet
  const LogPosition& last_position() const { return tail_.last(); }
  Lsn last() const { return tail_.last().lsn; }
  Lsn committed() const { return committed_; }
  Lsn applied() const { return applied_; }
  LogPosition applied_position() const;
  // Those behind applied(), up to last(), and the bytes of all of them.
  const Record& unapplied(Lsn lsn) const { return tail_.at(lsn).record; }
  size_t unapplied_bytes() const { return uncommitted_bytes_; }
  // They are not all in the log: it was damaged, or left.
  bool lacks_log() const { return broken_log_.has_value(); }
  // Some restored records lack their payloads (rule 3.11).
  bool incomplete() const { return incomplete_; }
  CopyPosition position() const;
  // It may have acknowledged records that the primary lacks, so its data must
  // stay until an operator decides (rule 3.19).
  bool conflicts() const { return conflicts_; }
  bool is_unconfirmed() const { return restart_.is_unconfirmed(); }
  // As things are, nothing will be committed here: no configuration names this
  // replica, or it has stopped, or its primary has been silent for long.
  bool IsLeftAlone() const;
  // crc32c of a recent record; nothing when it is not remembered.
  std::optional<uint32_t> CrcOf(Lsn lsn) const { return tail_.CrcOf(lsn); }
  // Replicas that have every committed record and that a takeover can choose.
  uint32_t replicas() const;
  // "primary, epoch 3, ...", for people.
  std::string Describe() const;
  // The log must keep records from here on, for peers that catch up.
  Lsn oldest_needed() const;
  // A responsive learner needs the log that follows its checkpoint. Releasing
  // that log would start the copy again, without end under sustained load.
  bool IsCopying() const;
  // Whether SendCheckpoint was called for the peer and has not been answered.
  bool AwaitsCheckpoint(const ReplicaId& peer) const;
  // Whether the peer could take a checkpoint in place of records. One that has
  // had a checkpoint follows the log from there.
  bool MayCopyTo(const ReplicaId& peer) const;
  // No timeout is running, so one Tick a second is enough until the next event.
  bool IsIdle() const;
  // Its role or its set of peers is changing, and frequent ticks speed that up.
  bool IsChanging() const;
  // Whether some work may be waiting for OnLogged.
  bool AwaitsLog() const { return IsChanging() || IsLogging(); }
  // How long work has waited without progress, as of the last Tick.
  struct Waits {
    absl::Duration log;      // for records to be written or synced
    absl::Duration promise;  // for a promise to be saved
    absl::Duration rows;     // for committed records to be applied
    absl::Duration room;     // for room to take the primary's next record
    absl::Duration peers;    // for an acknowledgement that commits need

    // The longest wait for this server's own resources.
    absl::Duration own() const;
  };
  Waits waits() const;

 private:
  // replica.cc
  void AddRestored(std::vector<Record> records);
  void AdvanceStored();
  void CommitTo(Lsn lsn);
  void ApplyCommitted();
  void PrefetchCommitted();
  void CompareSum();
  void Trim();
  void SetServing(Serving serving);
  void WriteMark(RecordKind kind, const LogPosition& at);
  void RestartLog();
  void AppendToLog(Record record, Durability level);
  void FinishInstall();
  // The log has reported everything that was given to it.
  bool quiet() const { return written_ >= last() && !mark_unwritten_; }
  bool IsLogging() const {
    return !quiet() || (role_ != Role::kNone && stored_ < last());
  }
  bool leads() const {
    return role_ == Role::kPrimary || role_ == Role::kTakingOver;
  }

  // replica_append.cc
  void AppendRecord(RecordKind kind, Rope payload, Durability level,
                    absl::Duration now, size_t unlogged = 0);
  void AdvanceCommit();
  void Pump(Peer& peer, absl::Duration now);
  size_t NextBatchBytes(Peer& peer);
  bool IsSendable(const Record& record) const;
  void SendRecords(Peer& peer, std::vector<SentRecord> records,
                   absl::Duration now);
  void SendHeartbeat(Peer& peer, std::optional<uint64_t> sum,
                     absl::Duration now);
  PeerMessage MessageFor(PeerMessage::Kind kind) const;

  // replica_ack.cc
  PeerVerdict OnAck(const ReplicaId& from, const PeerMessage& message,
                    absl::Duration now);
  void OnRefused(const PeerMessage& message);
  void SendState(Peer& peer);
  void Rewind(Peer& peer, const PeerMessage& message, absl::Duration now);
  Peer* FindPeer(const ReplicaId& id);

  // replica_backup.cc
  PeerVerdict OnAppend(const ReplicaId& from, const PeerMessage& message,
                       Applying applying);
  void FollowCommit(Lsn lsn, Applying applying);
  bool Follows(const ReplicaId& from, const PeerMessage& message) const;
  void Refuse(const ReplicaId& from, const PeerMessage& message);
  PeerVerdict MatchStart(const PeerMessage& message);
  bool WellFormed(const PeerMessage& message) const;
  bool TakeRecord(const SentRecord& sent, Epoch term);
  bool TruncateTo(Lsn lsn);
  void SendAck(uint8_t flags);
  Lsn have() const { return stored_ < matched_ ? stored_ : matched_; }

  // replica_takeover.cc
  bool MustBeginAnew(const ShardConfig& config) const;
  void Retire();
  void Adopt(const ShardConfig& config, absl::Duration now);
  void Follow(Role role, bool same_term);
  void TakeOver(absl::Duration now);
  void CompleteTakeover();
  void Fence();
  void UpdateServing();

  // replica_membership.cc
  void UpdatePeers();
  void TryJoin(Peer& peer);
  void TickPeer(Peer& peer, absl::Duration awake, absl::Duration now);
  void JudgePeer(Peer& peer, absl::Duration now);
  bool IsBad(const Peer& peer, absl::Duration now) const;
  bool IsAtRest(const Peer& peer) const;
  bool SetsPace(const Peer& peer) const;
  absl::Duration Slack() const;
  void TickReports(absl::Duration now);
  void WatchProgress(absl::Duration elapsed);
  void ReportDamage();
  void Report(ReplicaReport::Kind kind, const ReplicaId& peer = {});
  std::optional<ReplicaId> PrimaryId() const;

  // replica_evidence.cc
  void NoteMissing(const PeerMessage& message);
  void NoteConflict();
  void UpdateConflict(const ShardConfig& config);
  CopyEnd FindLastChange() const;
  void ReportEvidence();

  // Fixed at construction.
  const Options options_;
  ReplicaListener& listener_;
  ReplicaEffects& effects_;

  // Whom a follower acknowledges to.
  struct Leader {
    ReplicaId id;
    Epoch epoch = 0;
    Epoch term = 0;
    uint32_t attempt = 0;  // of its last append
  };

  // Who we are.
  Role role_ = Role::kNone;
  Serving serving_ = Serving::kNothing;
  HistoryId history_ = 0;
  ShardConfig config_;                  // adopted: its promise is durable
  std::optional<ShardConfig> pending_;  // its promise is being saved
  Promise promised_;                    // the highest, durable or not
  Epoch led_term_ = 0;  // the last term in which this may have been primary
  bool leaving_ = false;
  bool damaged_ = false;
  bool incomplete_ = false;  // records were restored that are not whole
  bool replaying_ = false;   // the log on disk continues after last()
  bool conflicts_ = false;
  RestartCheck restart_;

  // The log. stored_: all up to here counts as held (durability reached).
  Tail tail_;
  Lsn kept_ = 0;     // would outlive the process
  Lsn written_ = 0;  // and the log has said so
  Lsn synced_ = 0;
  Lsn stored_ = 0;
  // After a mark: kSynced reports are of records before it until the mark is
  // reported as written.
  bool mark_unwritten_ = false;
  // The log lacks what is behind it, by damage or by LeaveLog, and is to begin
  // again there.
  std::optional<LogPosition> broken_log_;
  Lsn committed_ = 0;
  Lsn applied_ = 0;
  bool applying_ = false;
  Lsn prefetched_ = 0;  // committed records that Prefetch has had
  size_t uncommitted_bytes_ = 0;

  // Following.
  Leader leader_;
  absl::Duration heard_at_;  // of the leader, or since when there is one
  Lsn acked_ = 0;            // told to the leader
  Lsn matched_ = 0;  // equal to the log of this term's primary up to here
  std::optional<LogPosition> installing_;  // a checkpoint; the log is not quiet
  Lsn sum_lsn_ = 0;                        // to compare there; 0 = nothing
  uint64_t sum_ = 0;
  bool expects_checkpoint_ = false;
  bool deferred_ = false;  // committed records wait for ApplyDeferred

  // Leading.
  std::map<ReplicaId, Peer> peers_;
  Lsn takeover_lsn_ = 0;  // of the no-op that opened the term
  absl::Duration sum_at_;

  // Progress.
  StallWatch write_watch_;
  StallWatch store_watch_;
  StallWatch promise_watch_;
  StallWatch apply_watch_;
  StallWatch room_watch_;
  bool lacks_room_ = false;  // the last record offered was refused

  absl::Duration ticked_at_;
  absl::Duration reported_at_ = -absl::InfiniteDuration();
};

}  // namespace paramo
