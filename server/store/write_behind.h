// Writes dirty rows to the store behind the pushes that made them dirty, many
// shards to one ingest. Step 8 of the data path, on a thread of its own.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <string>
#include <thread>
#include <vector>

#include "absl/base/thread_annotations.h"
#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/base/limits.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "server/store/row_store.h"
#include "server/store/shard_flush.h"

namespace paramo {

// The shard's side. A collected row stays dirty until Flushed says that
// exactly its lsn is stored; changed in between, it is dirty again anyway.
class FlushSource {
 public:
  virtual ~FlushSource() = default;

  // Asks the shard (on its strand) for up to `rows_max` dirty rows that it has
  // not given yet, and with the last ones of a sweep for its non-row state. The
  // shard stops early after the row that takes the arena past
  // kFlushShardBytesMax. Calls `done` exactly once, from any thread, with
  // nothing in it when nothing is dirty.
  virtual void Collect(size_t rows_max,
                       std::function<void(ShardFlush)> done) = 0;

  // The same, of dirty rows that keep the shard above a memory budget, or on a
  // full disk of deletions only; never state. Called when JoinsFlush, between
  // any two calls of Collect.
  virtual void CollectLeaving(size_t rows_max,
                              std::function<void(ShardFlush)> done) = 0;

  // The outcome of what one of the two gave: stored, or failed, and then the
  // rows are dirty again. Called on a write-behind thread; must not block.
  virtual void Flushed(const ShardFlush& flush, const absl::Status& status) = 0;

  // Rows that the store does not have yet, those collected included; at least
  // 1 while only non-row state is unstored. Any thread; an atomic read.
  virtual size_t DirtyRows() const = 0;

  // Bytes of the log's records that a restart would replay for it: their
  // changes are not all in the store. Any thread; an atomic read.
  virtual uint64_t UnstoredLogBytes() const = 0;

  // Whether dirty rows keep it above a memory budget: they are to be stored
  // now. Any thread; an atomic read.
  virtual bool WantsFlush() const = 0;

  // Whether it has enough such rows to join the flush that another source
  // wants. Any thread; an atomic read.
  virtual bool JoinsFlush() const { return WantsFlush(); }

  // How close dirty rows have brought it to refusing pushes, from 0 to 1. Any
  // thread; an atomic read.
  virtual double MemoryPressure() const { return 0; }
};

struct WriteBehindOptions {
  // Rounds follow each other while a restart would replay more than this of the
  // log. Higher: a row that is pushed often is written less often, and a
  // restart takes longer.
  uint64_t log_bytes_high = kUnstoredLogBytesDefault;

  // Pushes come first at the disk, rather than rows, up to this. Higher: pushes
  // that come as fast as they can are faster, and a restart behind them slower.
  uint64_t log_bytes_hurry = kHurriedLogFactor * kUnstoredLogBytesDefault;

  // Rounds also follow each other while a change that is this old may not be
  // stored.
  absl::Duration interval = absl::Seconds(10);
  // Whether the interval may grow to four times the time that the last pass
  // took, so that large tables are not rewritten continuously. Must not block.
  // Unset: it may not.
  std::function<bool()> may_stretch_interval;

  // Rows asked of one shard at a time, and so how long its strand is held:
  // 1024 rows of 544 bytes are copied in about 0.2 ms.
  size_t rows_per_collect = 1024;

  // One ingest's worth: collecting stops at this.
  size_t bytes_per_ingest = size_t{64} << 20;

  // The most ingests that a round makes in parallel, each of other shards.
  // before_ingest and may_write are called from all their threads.
  size_t threads_max = 1;

  // Called before every ingest, may block: what the rows were made of must be
  // on disk before they are, or a crash leaves rows that no log explains.
  std::function<absl::Status()> before_ingest;

  // Whether the disk has room for a batch of this size. Batches shrink until it
  // has. Unset: always.
  std::function<bool(uint64_t bytes)> may_write;
  // Called with the error of a round that failed. May be unset.
  std::function<void(const absl::Status&)> on_failure;
  // Called when no round is under way, at least every 50 ms; may block.
  std::function<void()> between_rounds;

  // After a failed ingest; doubles from the first to the second.
  absl::Duration backoff_min = absl::Milliseconds(100);
  absl::Duration backoff_max = absl::Seconds(5);
};

struct WriteBehindStats {
  uint64_t rounds = 0;   // tried
  uint64_t hurried = 0;  // of them, those that did not let pushes go first
  uint64_t failures = 0;
  uint64_t rows = 0;  // stored
  uint64_t dirty_rows = 0;
  uint64_t unstored_log_bytes = 0;
  double memory_pressure = 0;  // the highest of any source
  bool writing = false;        // a round is running
  absl::Status last_error;     // of the last round; OK when it succeeded
};

// Owned by the server, which adds its shards, and stops it before the shards
// and the store go. The store and the clock are borrowed.
//
// Invariants
//   1. A pass sweeps each source that is dirty when it begins, in their
//      order, in as many rounds as that takes: no shard waits for more than one
//      sweep of each other one. Rounds of rows only that are to leave memory
//      take turns with those.
//   2. A source is in one ingest at a time, and is told the outcome before it
//      is asked for the next.
//   3. A failed round loses nothing and is tried again until it succeeds.
//
// Threads: any may call; one internal thread, "write-behind", which starts
// another for each further thread of a round.
class WriteBehind {
 public:
  WriteBehind(RowStore& store, const Clock& clock,
              const WriteBehindOptions& options);
  ~WriteBehind();  // stops; flushes nothing: call FlushAll first
  WriteBehind(const WriteBehind&) = delete;
  WriteBehind& operator=(const WriteBehind&) = delete;

  // `source` must live until Remove or Stop has returned. Remove and Stop wait
  // for the round under way, so the source's strand must still be running.
  void Add(FlushSource* source);
  void Remove(FlushSource* source);
  void Stop();

  // Blocks until nothing is dirty; for an orderly stop, after the last push.
  // DEADLINE_EXCEEDED names the rows left and the last error.
  absl::Status FlushAll(absl::Duration timeout);

  // Looks at the triggers now. They are looked at every 50 ms anyway.
  void Wake();

  // Makes the interval count as over, so that the current pass goes on without
  // a pause or the next one begins.
  void RequestPass();

  // Replaces the options' log_bytes_high and log_bytes_hurry.
  void SetLogBytes(uint64_t high, uint64_t hurry);

  WriteBehindStats Stats() const;

 private:
  void Run();
  enum class Due { kNothing, kLeaving, kAll };
  Due WhatIsDue(absl::Duration now) const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  size_t DirtyRows() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  uint64_t UnstoredLogBytes() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  absl::Duration Interval() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  bool SomeWantFlush() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  std::vector<FlushSource*> NextSources(Due due)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  RowStore::Pace NextPace() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  size_t BatchBytes() const;
  bool AllFits(size_t batch_rows, size_t batch_bytes) const;
  struct RoundPlan;
  struct ThreadResult;
  size_t CountParallelSources(Due due) const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Round(RoundPlan& plan);
  absl::Status RunThread(RoundPlan& plan, size_t thread, ThreadResult& result);
  void NoteSwept(absl::Span<FlushSource* const> swept, Due due,
                 size_t unfinished, absl::Duration took);
  void NoteOutcome(uint64_t rows, size_t bytes, const absl::Status& status);

  RowStore& store_;
  const Clock& clock_;
  const WriteBehindOptions options_;

  mutable Mutex mu_;
  CondVar wake_;     // the thread's: work, a wish to flush all, or stop
  CondVar settled_;  // the callers': a round has ended
  std::vector<FlushSource*> sources_ ABSL_GUARDED_BY(mu_);
  std::vector<FlushSource*> pass_ ABSL_GUARDED_BY(mu_);  // yet to be swept
  size_t pass_size_ ABSL_GUARDED_BY(mu_) = 0;            // when it began
  size_t sweeping_ ABSL_GUARDED_BY(mu_) = 0;  // the first ones of pass_
  absl::Duration pass_began_ ABSL_GUARDED_BY(mu_);
  // Every change from before then is stored.
  absl::Duration stored_until_ ABSL_GUARDED_BY(mu_);
  size_t next_leaving_ ABSL_GUARDED_BY(mu_) = 0;  // of sources_: is asked first
  Due last_due_ ABSL_GUARDED_BY(mu_) = Due::kNothing;  // of the last round
  uint64_t log_bytes_high_ ABSL_GUARDED_BY(mu_);
  uint64_t log_bytes_hurry_ ABSL_GUARDED_BY(mu_);
  // The time spent in the rounds of the current pass, and of the last one, with
  // an estimate for the merges that they cause.
  absl::Duration pass_time_ ABSL_GUARDED_BY(mu_);
  absl::Duration last_pass_time_ ABSL_GUARDED_BY(mu_);
  bool round_running_ ABSL_GUARDED_BY(mu_) = false;
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;
  int flush_all_waiters_ ABSL_GUARDED_BY(mu_) = 0;
  absl::Duration backoff_ ABSL_GUARDED_BY(mu_);     // zero after a success
  absl::Duration not_before_ ABSL_GUARDED_BY(mu_);  // of the next round
  WriteBehindStats stats_ ABSL_GUARDED_BY(mu_);

  std::thread thread_;  // last: starts when all of the above is there
};

}  // namespace paramo
