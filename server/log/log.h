// A server's write-ahead log: one stream of segments, the records of all its
// shards interleaved. Step 3 of the data path; docs/formats/log.md.
//
//   shard strands            writer thread                      disk
//   Append --copy--> batch
//   Append --copy--> batch --take--> header, one writev ------> segment
//                                    OnLogged(kWritten)
//                            syncer thread, if asked, or as segments fill
//                                    fdatasync ---------------> segment
//                                    OnLogged(kSynced)
//
// Batches lie in memory that outlives the process (buffer.h): what is copied
// there survives a kill, as what is written does, and Append says so. So nobody
// waits for the writer but where the buffer is full or there is none; it writes
// when much has come, or after some ms. A sync is of all that was written while
// the one before it lasted (group commit). Nobody who waits for a write waits
// for a sync. A third thread keeps segments that are needed no more for new
// ones to be written over them, or deletes them.
//
// On a full disk the writer keeps its batch and retries until there is space.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "absl/types/span.h"
#include "common/base/durability.h"
#include "common/base/ids.h"
#include "common/base/limits.h"
#include "common/base/mutex.h"
#include "common/mem/rope.h"
#include "server/log/batch.h"
#include "server/log/buffer.h"
#include "server/log/disk.h"
#include "server/log/exit_stamp.h"
#include "server/log/index.h"
#include "server/log/mark.h"
#include "server/log/new_segment.h"
#include "server/log/options.h"
#include "server/log/record.h"
#include "server/log/recovery.h"

namespace paramo {

struct OpenedLog;

struct LogProgress {
  ShardId shard = 0;
  Lsn lsn = 0;  // of its last record; lower than before after a truncate
};

// Called on the log's threads, one call at a time; must not block.
class LogListener {
 public:
  virtual ~LogListener() = default;
  // Everything up to and including these lsns is written, or synced. Every
  // batch is reported as written; a sync reports all that was written since
  // the sync before it. Never kMemory.
  virtual void OnLogged(absl::Span<const LogProgress> progress,
                        Durability level) = 0;
  // Once. Nothing is logged any more and nothing is tried again: after a
  // failed fsync nobody knows what the disk has. The process should exit.
  virtual void OnLogFailed(const absl::Status& status) = 0;
};

struct LogStats {
  uint64_t position = 0;  // end of the stream as written, in bytes
  uint64_t durable = 0;   // end of the stream as synced
  uint64_t batches = 0;   // written since Open
  uint64_t records = 0;
  uint64_t syncs = 0;
  uint64_t write_ns = 0;       // that the disk took for the batches
  uint64_t sync_ns = 0;        // and for the syncs
  size_t segments = 0;         // on disk now
  uint64_t segment_bytes = 0;  // of all of them
  size_t buffered_bytes = 0;   // appended and not written
  // Per shard in the log, the first lsn that is needed still.
  std::vector<LogProgress> oldest_needed;
};

// Owned by the server: opened before the shards, which replay its recovery,
// then started; stopped after the last shard. Methods: any thread, unless they
// say otherwise.
class Log {
 public:
  // Reads and checks what is there (recovery.h), syncs it, and begins a new
  // segment behind the last good byte.
  //
  // Errors: FAILED_PRECONDITION  a file that is not ours, another cluster,
  //                              server or format version
  //         DATA_LOSS            the disk cannot read a segment
  //         INVALID_ARGUMENT     options out of range
  //         others               of the disk (full, no permission)
  static absl::StatusOr<std::unique_ptr<Log>> Open(LogOptions options);
  ~Log();  // stops it
  Log(const Log&) = delete;
  Log& operator=(const Log&) = delete;

  // What Open found. The caller replays it and lets it go, which gives its
  // memory back. Once.
  std::unique_ptr<LogRecovery> TakeRecovery();

  // Starts the writer. Once, after recovery. `listener` outlives Stop().
  void Start(LogListener& listener);

  // Writes and syncs everything that was appended, and says so to the
  // listener. Refuses what is appended from now on. The failure, if it has
  // failed. Does not wait for space: on a full disk it returns
  // RESOURCE_EXHAUSTED and leaves the log as a killed process would.
  absl::Status Stop();

  // Takes a sealed record (record.h); copies the payload, once, as far as it is
  // to be logged. Never blocks on the disk. Records of one shard come one at a
  // time, in lsn order, each chained to the one before; a shard new to this log
  // starts at any lsn.
  //
  // Within a Together scope (common/base/together.h) the syncs that records ask
  // for are one.
  //
  // True: the record is as good as written already, and all before it. (That it
  // is written is told to the listener all the same.)
  //
  // Errors: INVALID_ARGUMENT    a payload above kLogPayloadBytesMax
  //         FAILED_PRECONDITION after Stop
  //         INTERNAL            not the shard's next record: a bug
  //         the failure         once the log has failed
  // Cost:   one memcpy of header and payload, and a wait for those that other
  //         threads have begun before.
  absl::StatusOr<bool> Append(const RecordHeader& header,
                              absl::Span<const Piece> payload,
                              Durability level);

  // Whether `bytes` more may be appended now, as far as the buffer and the
  // segments go. Asked before a push is taken, since a record that exists is
  // never refused: several shards that ask at once may go beyond the limit
  // together, by one push each. False while IsOutOfSpace().
  bool HasRoom(size_t bytes) const;

  // Whether the writer is waiting for disk space. Append still takes records.
  bool IsOutOfSpace() const;

  // While `full`, the log uses as little space as it can: it keeps no spare
  // segments, and it ends the current segment early so that Release can delete
  // it. Blocks until the spares are deleted.
  void SetDiskFull(bool full);
  // While `is_short`, the log keeps no spare segments. Blocks likewise.
  void SetShortOfSpace(bool is_short);

  // Keeps released segments while all segments take less than `bytes`, so that
  // a replica that returns can catch up. A full disk or a purge overrides that.
  void Retain(uint64_t bytes);

  // Records of `shard` from lsn `from` on: at least one when there is one, and
  // no more than `bytes_max` (itself at most kLogReadBytesMax) if that is more
  // than one. Empty when `from` is the next lsn. Blocks on the disk, and until
  // that record is written.
  //
  // Errors: OUT_OF_RANGE  cut away, never here, unlogged in part, or of a loss:
  //                       send a checkpoint instead
  //         DATA_LOSS     a record on disk is damaged
  absl::StatusOr<std::vector<Record>> Read(ShardId shard, Lsn from,
                                           size_t bytes_max);

  // About how many bytes of all shards a Read from `from` to the end passes
  // over; 0 if the log does not have that record. Never blocks on the disk.
  uint64_t BytesFrom(ShardId shard, Lsn from) const;

  // Returns when everything appended before is on disk and the listener has
  // been told. After Start.
  //
  // Errors: RESOURCE_EXHAUSTED  the writer is waiting for space; try later
  //         the failure         once the log has failed
  absl::Status SyncAppended();

  // Records of `shard` up to `lsn` are needed no more. The oldest segments are
  // deleted while nothing in them is needed. Only grows.
  void Release(ShardId shard, Lsn lsn);

  // A purge removes every record that was appended before it from all files of
  // the log, the buffer and the spare segments included. One at a time.
  //
  // BeginPurge ends the current segment, and blocks on the disk. IsPurged
  // becomes true once the earlier records are released and their segments are
  // deleted. EndPurge must follow BeginPurge, also after an error, and makes
  // the purge durable. No segment is recycled in between.
  //
  // Errors: FAILED_PRECONDITION  keep_all is set
  //         those of SyncAppended and of the disk
  absl::Status BeginPurge();
  bool IsPurged() const;
  absl::Status EndPurge();

  LogStats Stats() const;
  bool keeps_all() const { return options_.keep_all; }

 private:
  struct Chain {
    Lsn lsn = 0;
    uint32_t crc = 0;
    bool damaged = false;  // goes on with a restart only
  };
  // A record from its Reserve until Append returns, on the stack of that call.
  struct Copy {
    LogBatch* batch = nullptr;  // null once `is_kept` is known
    size_t end = 0;             // the batch's bytes with this record
    uint32_t records_crc = 0;   // likewise
    bool is_done = false;
    bool is_kept = false;
  };
  using LastLsns = absl::flat_hash_map<ShardId, Lsn>;

  Log(LogOptions options, LogDisk& disk, OpenedLog opened);
  absl::Status BeginWriting(uint64_t oldest_segment);
  absl::Status ArmExitStamps();
  void FindSpares();
  std::optional<size_t> IdleSpare() const ABSL_LOCKS_EXCLUDED(mu_);
  absl::Status OpenSegment();

  absl::Status CheckChain(const RecordHeader& header)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  size_t BufferedBytes() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  std::optional<SegmentName> Unneeded() const
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  bool FitsBuffer(size_t bytes) const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  bool SegmentIsFull() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void AdvanceToNextSegment() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  LogBatch& BatchToFill() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  bool OnCopied(Copy& copy) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void WaitWritten(ShardId shard, Lsn lsn) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  // The writer thread.
  void RunWriter();
  bool WriteIsDue() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  bool EarlyRollIsDue() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  enum class WriterJob { kWrite, kRollEarly, kEnd };
  WriterJob NextWriterJob() ABSL_LOCKS_EXCLUDED(mu_);
  std::unique_ptr<LogBatch> TakeBatch() ABSL_LOCKS_EXCLUDED(mu_);
  absl::Status WriteBatch(LogBatch& batch);
  absl::Status WriteLast();
  absl::Status Roll();
  absl::Status TryOpenSegment();
  absl::Status RetryWhileDiskFull(absl::FunctionRef<absl::Status()> write);
  bool WaitForSpace(const absl::Status& cause) ABSL_LOCKS_EXCLUDED(mu_);
  absl::Status SyncWritten() ABSL_LOCKS_EXCLUDED(mu_);
  void Report(const LogBatch& batch) ABSL_LOCKS_EXCLUDED(mu_, tell_mu_);
  void Fail(const absl::Status& status);

  // The syncer thread.
  void RunSyncer();
  bool WaitForSyncerWork() ABSL_LOCKS_EXCLUDED(mu_);
  absl::Status Sync() ABSL_LOCKS_EXCLUDED(mu_, tell_mu_);
  void EndSyncer();

  // The cutter thread.
  void RunCutter() ABSL_LOCKS_EXCLUDED(mu_);
  std::optional<SegmentName> NextToCut() ABSL_LOCKS_EXCLUDED(mu_);
  std::optional<size_t> WantedSpare() const ABSL_LOCKS_EXCLUDED(mu_);
  void EndCutter();

  // Any thread.
  bool KeepsSpares() const ABSL_LOCKS_EXCLUDED(mu_);
  void DeleteSpares() ABSL_LOCKS_EXCLUDED(mu_, spares_mu_);

  // The writer and the syncer.
  uint64_t BatchesAppended() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void WantSynced(uint64_t batches) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  bool SyncIsDue() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Tell(const LastLsns& last, Durability level)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(tell_mu_);

  const LogOptions options_;
  LogDisk& disk_;
  std::unique_ptr<LogBuffer> buffer_;  // null: records do not outlive us
  LogBlockPool pool_;                  // has its own lock
  LogMark mark_;                       // likewise
  std::vector<std::unique_ptr<ExitStamp>> exit_stamps_;
  std::thread writer_;
  std::thread syncer_;
  std::thread cutter_;
  LogListener* listener_ = nullptr;  // fixed by Start
  std::unique_ptr<LogRecovery> recovery_;

  // The writer's, and Open's before there is one. The syncer reads
  // segment_.file, which is changed under mu_.
  WritableSegment segment_;
  uint64_t position_ = 0;  // where the next batch goes

  // Held while the listener is told, so that it hears of a sync behind the
  // writes that are in it. Before mu_.
  Mutex tell_mu_ ABSL_ACQUIRED_BEFORE(mu_);
  LastLsns unsynced_ ABSL_GUARDED_BY(tell_mu_);  // written since the last sync
  LastLsns syncing_ ABSL_GUARDED_BY(tell_mu_);   // what a sync now is of

  // Held while a spare becomes a segment or is deleted.
  Mutex spares_mu_ ABSL_ACQUIRED_BEFORE(mu_);

  mutable Mutex mu_;
  CondVar retry_;        // for the writer on a full disk: a stop
  CondVar work_;         // for the writer: a batch, a stop, a failed sync
  CondVar syncer_work_;  // for the syncer: a sync, the end
  CondVar cutter_work_;  // for the cutter: a release, the end
  CondVar synced_;       // for who waits for a sync
  CondVar written_;      // for who waits for a write
  CondVar copied_;       // for who waits for earlier copies
  std::unique_ptr<LogBatch> batch_ ABSL_GUARDED_BY(mu_);
  // In the order of the log, from the first one that is not done.
  std::vector<Copy*> copies_ ABSL_GUARDED_BY(mu_);
  size_t writing_bytes_ ABSL_GUARDED_BY(mu_) = 0;
  // Once the writer has written what it has taken: where its segment begins in
  // the stream, and the bytes of its file.
  uint64_t file_begin_ ABSL_GUARDED_BY(mu_) = 0;
  uint64_t file_end_ ABSL_GUARDED_BY(mu_) = 0;
  bool writing_is_kept_ ABSL_GUARDED_BY(mu_) = true;  // all that is not written
  absl::flat_hash_map<ShardId, Chain> chains_ ABSL_GUARDED_BY(mu_);
  LogIndex index_ ABSL_GUARDED_BY(mu_);
  absl::flat_hash_map<ShardId, Lsn> released_ ABSL_GUARDED_BY(mu_);
  bool cut_wanted_ ABSL_GUARDED_BY(mu_) = false;
  std::array<std::shared_ptr<LogFile>, kLogSpares> spares_ ABSL_GUARDED_BY(mu_);
  // Counted in batches, from the first after Open: how many are to be synced,
  // and how many are.
  uint64_t sync_wanted_ ABSL_GUARDED_BY(mu_) = 0;
  uint64_t batches_synced_ ABSL_GUARDED_BY(mu_) = 0;
  // Likewise, the last one written with a restart mark; 0: it is synced.
  uint64_t restarted_ ABSL_GUARDED_BY(mu_) = 0;
  bool disk_full_ ABSL_GUARDED_BY(mu_) = false;  // see SetDiskFull
  bool short_of_space_ ABSL_GUARDED_BY(mu_) = false;
  uint64_t retained_bytes_ ABSL_GUARDED_BY(mu_) = 0;
  bool purging_ ABSL_GUARDED_BY(mu_) = false;
  // Whether a purge waits for the next segment, and else where that begins.
  bool roll_wanted_ ABSL_GUARDED_BY(mu_) = false;
  uint64_t purge_end_ ABSL_GUARDED_BY(mu_) = 0;
  // The error of the write that the writer is retrying; otherwise OK.
  absl::Status out_of_space_ ABSL_GUARDED_BY(mu_);
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;
  bool syncer_ends_ ABSL_GUARDED_BY(mu_) = false;
  bool cutter_ends_ ABSL_GUARDED_BY(mu_) = false;
  absl::Status sync_failure_ ABSL_GUARDED_BY(mu_);  // the writer makes it
  absl::Status failure_ ABSL_GUARDED_BY(mu_);       // this
  LogStats stats_ ABSL_GUARDED_BY(mu_);             // the counters of it
};

}  // namespace paramo
