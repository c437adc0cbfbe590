#include "server/service/startup/log_replayer.h"

#include <pthread.h>

#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "server/service/run_on.h"

namespace paramo {
namespace {

// Limits the records that are read and not yet applied, over all shards.
constexpr size_t kReadAheadBytesMax = size_t{16} << 20;
// The reader hands over this much at a time, and a strand task applies at most
// this much: about 4000 rows of 32 floats, or a millisecond or two.
constexpr size_t kChunkBytes = size_t{512} << 10;

size_t MemoryOf(const Record& record) {
  return sizeof(record) + record.payload.size();
}

// Prefers the copy that was stored with the state, which has all of its rows.
void UseStoredCopy(const ShardReplayPlan& plan, Record& record) {
  const Lsn at = record.lsn() - plan.stored_lsn - 1;
  if (at < plan.stored_records.size() &&
      plan.stored_records[at].header.crc32c == record.header.crc32c) {
    record = plan.stored_records[at];
  }
}

}  // namespace

LogReplayer::LogReplayer(StartupProgress& progress,
                         std::function<void(absl::Status)> on_failed)
    : progress_(progress), on_failed_(std::move(on_failed)) {}

ShardReplay LogReplayer::Add(Shard& shard, ShardReplayPlan plan) {
  ShardFeed& feed = feeds_[shard.id()];
  feed.shard = &shard;
  feed.plan = std::move(plan);
  return {.end = feed.plan.end,
          .describe = [this] { return progress_.Refusal(); },
          .on_idle = [this, &feed] { OnIdle(feed); }};
}

void LogReplayer::Open(const LogRecovery& recovery) {
  LogRecoveryReader::Ranges ranges;
  for (const auto& [shard, feed] : feeds_) {
    ranges[shard] = {feed.plan.stored_lsn + 1, feed.plan.committed.lsn};
  }
  reader_ = std::make_unique<LogRecoveryReader>(recovery, ranges);
  total_bytes_ = reader_->bytes_total();
}

void LogReplayer::Start(size_t shard_count, int threads) {
  shard_count_ = shard_count;
  started_ = SteadyClock().Now();
  {
    MutexLock lock(mu_);
    unfinished_ = feeds_.size();
    Report();
  }
  if (feeds_.empty()) return;
  threads_.emplace_back([this] { RunReader(); });
  for (int i = 0; i < threads; ++i) {
    threads_.emplace_back([this] { RunWorker(); });
  }
}

void LogReplayer::Stop() {
  {
    MutexLock lock(mu_);
    stopping_ = true;
    room_.NotifyAll();
    work_.NotifyAll();
  }
  for (std::thread& thread : threads_) thread.join();
  threads_.clear();
  reader_.reset();
}

void LogReplayer::RunReader() {
  pthread_setname_np(pthread_self(), "replay-read");
  const absl::Status read = ReadAll();
  reader_.reset();  // lets the log delete its segments
  if (!read.ok()) Fail(read);
}

absl::Status LogReplayer::ReadAll() {
  std::vector<Record> records;
  size_t bytes = 0;
  for (bool more = true; more;) {
    PARAMO_ASSIGN_OR_RETURN(more, reader_->Next());
    if (more) {
      PARAMO_ASSIGN_OR_RETURN(Record record, reader_->Read());
      bytes += MemoryOf(record);
      records.push_back(std::move(record));
      if (bytes < kChunkBytes) continue;
    }
    if (!Enqueue(std::exchange(records, {}))) break;
    bytes = 0;
  }
  return absl::OkStatus();
}

// Blocks until there is room for more records. Returns false when stopping.
bool LogReplayer::Enqueue(std::vector<Record> records) {
  MutexLock lock(mu_);
  for (Record& record : records) {
    ShardFeed& feed = feeds_.at(record.header.shard);
    UseStoredCopy(feed.plan, record);
    unapplied_bytes_ += MemoryOf(record);
    feed.queued.push_back(std::move(record));
    Schedule(feed);
  }
  read_bytes_ = reader_->bytes_done();
  Report();
  while (unapplied_bytes_ >= kReadAheadBytesMax && !stopping_) room_.Wait(mu_);
  return !stopping_;
}

void LogReplayer::RunWorker() {
  pthread_setname_np(pthread_self(), "replay");
  for (;;) {
    ShardFeed* feed = nullptr;
    std::vector<Record> chunk;
    {
      MutexLock lock(mu_);
      while (runnable_.empty() && unfinished_ > 0 && !stopping_) {
        work_.Wait(mu_);
      }
      if (unfinished_ == 0 || stopping_) return;
      feed = runnable_.front();
      runnable_.pop_front();
      chunk = TakeChunk(*feed);
    }
    if (chunk.empty()) {
      Finish(*feed);
    } else {
      Apply(*feed, std::move(chunk));
    }
  }
}

std::vector<Record> LogReplayer::TakeChunk(ShardFeed& feed) {
  std::vector<Record> chunk;
  while (!feed.queued.empty() && feed.taken_bytes < kChunkBytes) {
    feed.taken_bytes += MemoryOf(feed.queued.front());
    feed.given = feed.queued.front().lsn();
    chunk.push_back(std::move(feed.queued.front()));
    feed.queued.pop_front();
  }
  return chunk;
}

void LogReplayer::Apply(ShardFeed& feed, std::vector<Record> chunk) {
  Shard& shard = *feed.shard;
  absl::Status status;
  RunOn(shard, [&] {
    feed.applying = true;
    status = shard.Replay(std::move(chunk));
    // A stopped replica ignores the rest of its records.
    if (!shard.replaying()) OnIdle(feed);
  });
  if (!status.ok()) Fail(Annotate(status, absl::StrCat("shard ", shard.id())));
}

// The feed stays marked as scheduled, so it never runs again.
void LogReplayer::Finish(ShardFeed& feed) {
  RunOn(*feed.shard,
        [&] { feed.shard->FinishReplay(std::move(feed.plan.tail)); });
  MutexLock lock(mu_);
  feed.plan = {};
  --unfinished_;
  Report();
  if (unfinished_ > 0) return;
  work_.NotifyAll();
  LogInfo("replayed %d bytes of log in %s", total_bytes_,
          absl::FormatDuration(SteadyClock().Now() - started_));
}

// Runs on the shard's strand.
void LogReplayer::OnIdle(ShardFeed& feed) {
  if (!std::exchange(feed.applying, false)) return;
  MutexLock lock(mu_);
  unapplied_bytes_ -= std::exchange(feed.taken_bytes, 0);
  if (unapplied_bytes_ <= kReadAheadBytesMax / 2) room_.NotifyOne();
  feed.scheduled = false;
  if (!feed.queued.empty() || feed.given == feed.plan.committed.lsn) {
    Schedule(feed);
  }
}

void LogReplayer::Schedule(ShardFeed& feed) {
  if (std::exchange(feed.scheduled, true)) return;
  runnable_.push_back(&feed);
  work_.NotifyOne();
}

void LogReplayer::Report() {
  if (unfinished_ == 0) return progress_.Clear();
  progress_.Set("replaying the log", read_bytes_, total_bytes_,
                absl::StrCat(shard_count_ - unfinished_, " of ", shard_count_,
                             " shards ready"));
}

void LogReplayer::Fail(const absl::Status& status) {
  {
    MutexLock lock(mu_);
    if (std::exchange(stopping_, true)) return;
    room_.NotifyAll();
    work_.NotifyAll();
  }
  on_failed_(Annotate(status, "replaying"));
}

}  // namespace paramo
