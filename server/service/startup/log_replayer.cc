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

// Of records that are read and not yet applied, over all shards.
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
  Lane& lane = lanes_[shard.id()];
  lane.shard = &shard;
  lane.plan = std::move(plan);
  return {.end = lane.plan.end,
          .describe = [this] { return progress_.Refusal(); },
          .on_idle = [this, &lane] { OnIdle(lane); }};
}

void LogReplayer::Open(const LogRecovery& recovery) {
  LogRecoveryReader::Ranges ranges;
  for (const auto& [shard, lane] : lanes_) {
    ranges[shard] = {lane.plan.stored_lsn + 1, lane.plan.committed.lsn};
  }
  reader_ = std::make_unique<LogRecoveryReader>(recovery, ranges);
  total_bytes_ = reader_->bytes_total();
}

void LogReplayer::Start(size_t shard_count, int threads) {
  shard_count_ = shard_count;
  started_ = SteadyClock().Now();
  {
    MutexLock lock(mu_);
    unfinished_ = lanes_.size();
    Report();
  }
  if (lanes_.empty()) return;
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
    Lane& lane = lanes_.at(record.header.shard);
    UseStoredCopy(lane.plan, record);
    unapplied_bytes_ += MemoryOf(record);
    lane.queued.push_back(std::move(record));
    Schedule(lane);
  }
  read_bytes_ = reader_->bytes_done();
  Report();
  while (unapplied_bytes_ >= kReadAheadBytesMax && !stopping_) room_.Wait(mu_);
  return !stopping_;
}

void LogReplayer::RunWorker() {
  pthread_setname_np(pthread_self(), "replay");
  for (;;) {
    Lane* lane = nullptr;
    std::vector<Record> chunk;
    {
      MutexLock lock(mu_);
      while (runnable_.empty() && unfinished_ > 0 && !stopping_) {
        work_.Wait(mu_);
      }
      if (unfinished_ == 0 || stopping_) return;
      lane = runnable_.front();
      runnable_.pop_front();
      chunk = TakeChunk(*lane);
    }
    if (chunk.empty()) {
      Finish(*lane);
    } else {
      Apply(*lane, std::move(chunk));
    }
  }
}

std::vector<Record> LogReplayer::TakeChunk(Lane& lane) {
  std::vector<Record> chunk;
  while (!lane.queued.empty() && lane.taken_bytes < kChunkBytes) {
    lane.taken_bytes += MemoryOf(lane.queued.front());
    lane.given = lane.queued.front().lsn();
    chunk.push_back(std::move(lane.queued.front()));
    lane.queued.pop_front();
  }
  return chunk;
}

void LogReplayer::Apply(Lane& lane, std::vector<Record> chunk) {
  Shard& shard = *lane.shard;
  absl::Status status;
  RunOn(shard, [&] {
    lane.applying = true;
    status = shard.Replay(std::move(chunk));
    // A stopped replica ignores the rest of its records.
    if (!shard.replaying()) OnIdle(lane);
  });
  if (!status.ok()) Fail(Annotate(status, absl::StrCat("shard ", shard.id())));
}

// The lane stays marked as scheduled, so it never runs again.
void LogReplayer::Finish(Lane& lane) {
  RunOn(*lane.shard,
        [&] { lane.shard->FinishReplay(std::move(lane.plan.tail)); });
  MutexLock lock(mu_);
  lane.plan = {};
  --unfinished_;
  Report();
  if (unfinished_ > 0) return;
  work_.NotifyAll();
  LogInfo("replayed %d bytes of log in %s", total_bytes_,
          absl::FormatDuration(SteadyClock().Now() - started_));
}

// On the shard's strand.
void LogReplayer::OnIdle(Lane& lane) {
  if (!std::exchange(lane.applying, false)) return;
  MutexLock lock(mu_);
  unapplied_bytes_ -= std::exchange(lane.taken_bytes, 0);
  if (unapplied_bytes_ <= kReadAheadBytesMax / 2) room_.NotifyOne();
  lane.scheduled = false;
  if (!lane.queued.empty() || lane.given == lane.plan.committed.lsn) {
    Schedule(lane);
  }
}

void LogReplayer::Schedule(Lane& lane) {
  if (std::exchange(lane.scheduled, true)) return;
  runnable_.push_back(&lane);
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
