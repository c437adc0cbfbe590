#include "server/store/write_behind.h"

#include <pthread.h>

#include <algorithm>
#include <atomic>
#include <future>
#include <memory>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/fault_point.h"
#include "common/base/in_parallel.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo {
namespace {

// How often the triggers are looked at: one atomic read per shard.
constexpr absl::Duration kLookInterval = absl::Milliseconds(50);

// A disk with less room than this takes no batch.
constexpr size_t kBatchBytesMin = size_t{64} << 10;

// Without haste, fewer dirty rows share one ingest.
constexpr size_t kParallelRowsMin = size_t{1} << 18;

using Collecting = void (FlushSource::*)(size_t rows_max,
                                         std::function<void(ShardFlush)> done);

ShardFlush CollectFrom(FlushSource& source, Collecting collect,
                       size_t rows_max) {
  // Shared with the callback, which may still be returning when we go on.
  auto answer = std::make_shared<std::promise<ShardFlush>>();
  std::future<ShardFlush> flush = answer->get_future();
  (source.*collect)(rows_max, [answer](ShardFlush collected) {
    answer->set_value(std::move(collected));
  });
  return flush.get();
}

// The largest batch that leaves `spare_bytes` of the disk's room; 0 if none.
size_t LargestBatch(const WriteBehindOptions& options, size_t spare_bytes) {
  size_t bytes = options.bytes_per_ingest;
  while (options.may_write && !options.may_write(bytes + spare_bytes)) {
    bytes -= bytes / 8 + 1;
    if (bytes < kBatchBytesMin) return 0;
  }
  return bytes;
}

// Merges write the rows of a table that evicts about three more times.
int CostFactor(const FlushBatch& batch) {
  for (const ShardFlush& flush : batch) {
    for (const TableFlush& table : flush.tables) {
      if (!table.use.resident) return 4;
    }
  }
  return 1;
}

}  // namespace

// Thread i begins with source i, and takes further ones until its batch is full.
struct WriteBehind::RoundPlan {
  std::vector<FlushSource*> sources;
  Due due = Due::kNothing;
  RowStore::Pace pace = RowStore::Pace::kPolite;
  size_t parallel_sources = 1;  // only thread 0 takes later ones
  size_t batch_bytes = 0;
  bool takes_last_room = false;
  std::atomic<size_t> next{0};  // hands out sources, and orders no data

  FlushSource* TakeNext(size_t thread) {
    const size_t end = thread == 0 ? sources.size() : parallel_sources;
    for (size_t i = next; i < end;) {
      if (next.compare_exchange_weak(i, i + 1)) return sources[i];
    }
    return nullptr;
  }
};

struct WriteBehind::ThreadResult {
  std::vector<FlushSource*> swept;  // have given all that they were asked for
  size_t rows = 0;
  size_t bytes = 0;
  int cost_factor = 1;
};

WriteBehind::WriteBehind(RowStore& store, const Clock& clock,
                         const WriteBehindOptions& options)
    : store_(store),
      clock_(clock),
      options_(options),
      stored_until_(clock.Now()),
      log_bytes_high_(options.log_bytes_high),
      log_bytes_hurry_(options.log_bytes_hurry),
      backoff_(absl::ZeroDuration()),
      not_before_(absl::ZeroDuration()),
      thread_([this] { Run(); }) {}

WriteBehind::~WriteBehind() { Stop(); }

void WriteBehind::Add(FlushSource* source) {
  MutexLock lock(mu_);
  sources_.push_back(source);
}

void WriteBehind::Remove(FlushSource* source) {
  MutexLock lock(mu_);
  std::erase(sources_, source);
  std::erase(pass_, source);
  // The round under way may hold it; no later one can.
  const uint64_t round = stats_.rounds;
  while (round_running_ && stats_.rounds == round) settled_.Wait(mu_);
}

void WriteBehind::Stop() {
  {
    MutexLock lock(mu_);
    stopping_ = true;
    wake_.NotifyAll();
    settled_.NotifyAll();
  }
  if (thread_.joinable()) thread_.join();
}

void WriteBehind::Wake() {
  MutexLock lock(mu_);
  wake_.NotifyAll();
}

void WriteBehind::RequestPass() {
  MutexLock lock(mu_);
  stored_until_ = -absl::InfiniteDuration();
  wake_.NotifyAll();
}

absl::Status WriteBehind::FlushAll(absl::Duration timeout) {
  const SteadyClock clock;  // the caller waits in real time, whatever clock_ is
  const absl::Duration end = clock.Now() + timeout;
  MutexLock lock(mu_);
  ++flush_all_waiters_;
  wake_.NotifyAll();
  size_t dirty_rows = DirtyRows();
  while ((dirty_rows > 0 || round_running_) && !stopping_ &&
         clock.Now() < end) {
    settled_.WaitFor(mu_, std::min(end - clock.Now(), kLookInterval));
    dirty_rows = DirtyRows();
  }
  --flush_all_waiters_;
  if (dirty_rows == 0) return absl::OkStatus();
  return absl::DeadlineExceededError(
      absl::StrCat(dirty_rows, " rows are still not in the store after ",
                   absl::FormatDuration(timeout),
                   "; last error: ", ToString(stats_.last_error)));
}

void WriteBehind::SetLogBytes(uint64_t high, uint64_t hurry) {
  MutexLock lock(mu_);
  log_bytes_high_ = high;
  log_bytes_hurry_ = hurry;
}

WriteBehindStats WriteBehind::Stats() const {
  MutexLock lock(mu_);
  WriteBehindStats stats = stats_;
  stats.dirty_rows = DirtyRows();
  stats.unstored_log_bytes = UnstoredLogBytes();
  for (const FlushSource* source : sources_) {
    stats.memory_pressure =
        std::max(stats.memory_pressure, source->MemoryPressure());
  }
  stats.writing = round_running_;
  return stats;
}

void WriteBehind::Run() {
  pthread_setname_np(pthread_self(), "write-behind");
  for (;;) {
    if (options_.between_rounds) options_.between_rounds();
    RoundPlan plan;
    {
      MutexLock lock(mu_);
      if (stopping_) return;
      const absl::Duration now = clock_.Now();
      Due due = WhatIsDue(now);
      if (IsFaultPointHeld("server.flush.turn") && due == Due::kNothing &&
          DirtyRows() > 0) {
        due = Due::kAll;
      }
      if (due != Due::kNothing && flush_all_waiters_ == 0 &&
          IsFaultPointHeld("server.flush.step")) {
        due = Due::kNothing;
      }
      if (due == Due::kNothing) {
        if (DirtyRows() == 0) {
          stored_until_ = now;
          pass_.clear();
        }
        wake_.WaitFor(mu_, kLookInterval);
        continue;
      }
      plan.sources = NextSources(due);
      if (plan.sources.empty()) continue;  // they just became clean
      plan.due = last_due_ = due;
      plan.pace = NextPace();
      plan.parallel_sources =
          std::min(CountParallelSources(due), plan.sources.size());
      round_running_ = true;
      stats_.hurried += plan.pace == RowStore::Pace::kPolite ? 0 : 1;
    }
    Round(plan);
  }
}

WriteBehind::Due WriteBehind::WhatIsDue(absl::Duration now) const {
  if (DirtyRows() == 0 || now < not_before_) return Due::kNothing;
  // The first round after a failure does not wait for its trigger again.
  // Deletions may fit on a full disk although the other rows do not.
  if (backoff_ > absl::ZeroDuration()) {
    const bool deletions_wait =
        store_.disk_full() && last_due_ == Due::kAll && SomeWantFlush();
    return deletions_wait ? Due::kLeaving : Due::kAll;
  }
  const bool all = flush_all_waiters_ > 0 ||
                   UnstoredLogBytes() >= log_bytes_high_ ||
                   now - stored_until_ >= Interval();
  if (SomeWantFlush() && (!all || last_due_ == Due::kAll)) return Due::kLeaving;
  return all ? Due::kAll : Due::kNothing;
}

absl::Duration WriteBehind::Interval() const {
  const bool stretches =
      options_.may_stretch_interval && options_.may_stretch_interval();
  return std::max(options_.interval,
                  stretches ? 4 * last_pass_time_ : absl::ZeroDuration());
}

bool WriteBehind::SomeWantFlush() const {
  return std::any_of(
      sources_.begin(), sources_.end(),
      [](const FlushSource* source) { return source->WantsFlush(); });
}

size_t WriteBehind::DirtyRows() const {
  size_t rows = 0;
  for (const FlushSource* source : sources_) rows += source->DirtyRows();
  return rows;
}

uint64_t WriteBehind::UnstoredLogBytes() const {
  uint64_t bytes = 0;
  for (const FlushSource* source : sources_) {
    bytes += source->UnstoredLogBytes();
  }
  return bytes;
}

// Pushes wait for rows that must leave memory, and for a log that is too long.
RowStore::Pace WriteBehind::NextPace() const {
  const bool hurried = flush_all_waiters_ > 0 || SomeWantFlush() ||
                       UnstoredLogBytes() >= log_bytes_hurry_;
  return hurried ? RowStore::Pace::kHurried : RowStore::Pace::kPolite;
}

// 0 if the disk has no room.
size_t WriteBehind::BatchBytes() const {
  size_t bytes = options_.bytes_per_ingest;
  while (options_.may_write && !options_.may_write(bytes)) {
    bytes /= 2;
    if (bytes < kBatchBytesMin) return 0;
  }
  return bytes;
}

// Those that have something, from where the last round of the kind ended.
std::vector<FlushSource*> WriteBehind::NextSources(Due due) {
  if (due == Due::kAll) {
    if (!pass_.empty()) return pass_;
    pass_began_ = clock_.Now();
    pass_time_ = absl::ZeroDuration();
    for (FlushSource* source : sources_) {
      if (source->DirtyRows() > 0) pass_.push_back(source);
    }
    pass_size_ = pass_.size();
    sweeping_ = 0;
    return pass_;
  }
  std::vector<FlushSource*> leaving;
  for (size_t i = 0; i < sources_.size(); ++i) {
    FlushSource* source = sources_[(next_leaving_ + i) % sources_.size()];
    if (source->JoinsFlush()) leaving.push_back(source);
  }
  return leaving;
}

// A round begins the sweeps of a quarter of the shards, or of half while pushes
// wait. Sweeps then end in turn, and the log is released in small steps.
size_t WriteBehind::CountParallelSources(Due due) const {
  if (backoff_ > absl::ZeroDuration() || store_.disk_full()) return 1;
  if (due == Due::kLeaving || flush_all_waiters_ > 0) return sources_.size();
  if (UnstoredLogBytes() < log_bytes_high_ && DirtyRows() < kParallelRowsMin) {
    return 1;
  }
  const size_t turns = NextPace() == RowStore::Pace::kHurried ? 2 : 4;
  return sweeping_ + (pass_size_ + turns - 1) / turns;
}

void WriteBehind::Round(RoundPlan& plan) {
  plan.batch_bytes = BatchBytes();
  // The last room of a full disk is for deletes and for the merges that they
  // make possible. Rows get it only if all dirty rows fit, because a single
  // one can keep the whole log.
  if (plan.due == Due::kAll && store_.disk_full()) {
    plan.batch_bytes = LargestBatch(options_, options_.bytes_per_ingest / 2);
    plan.takes_last_room = plan.batch_bytes == 0;
    if (plan.takes_last_room) {
      plan.batch_bytes = LargestBatch(options_, /*spare_bytes=*/0);
    }
  }
  if (plan.batch_bytes == 0) {
    return NoteOutcome(0, 0, absl::ResourceExhaustedError("the disk is full"));
  }
  // Each sweep takes space before it frees any.
  size_t threads = std::min(options_.threads_max, plan.parallel_sources);
  while (threads > 1 && options_.may_write &&
         !options_.may_write(store_.space_claims().total() +
                             8 * threads * options_.bytes_per_ingest)) {
    threads /= 2;
  }
  plan.next = threads;
  const absl::Duration began = clock_.Now();
  std::vector<ThreadResult> results(threads);
  const std::vector<absl::Status> outcomes = InParallel(
      threads, [&](size_t thread) { return RunThread(plan, thread, results[thread]); },
      threads);
  const absl::Duration took = clock_.Now() - began;

  absl::Status status;
  ThreadResult all;
  for (size_t thread = 0; thread < threads; ++thread) {
    status.Update(outcomes[thread]);
    if (!outcomes[thread].ok()) continue;
    const ThreadResult& result = results[thread];
    all.swept.insert(all.swept.end(), result.swept.begin(), result.swept.end());
    all.rows += result.rows;
    all.bytes += result.bytes;
    all.cost_factor = std::max(all.cost_factor, result.cost_factor);
  }
  NoteSwept(all.swept, plan.due, plan.next - all.swept.size(),
            status.ok() ? took * all.cost_factor : absl::ZeroDuration());
  NoteOutcome(all.rows, all.bytes, status);
}

// One source after the other, so that each table shard gets few, large runs.
absl::Status WriteBehind::RunThread(RoundPlan& plan, size_t thread,
                                  ThreadResult& result) {
  const bool sweeps = plan.due == Due::kAll;
  const Collecting collect =
      sweeps ? &FlushSource::Collect : &FlushSource::CollectLeaving;
  FlushBatch batch;
  std::vector<FlushSource*> given_by;  // each of the batch
  for (FlushSource* source = plan.sources[thread]; source != nullptr;) {
    const ShardFlush& flush = batch.emplace_back(
        CollectFrom(*source, collect, options_.rows_per_collect));
    given_by.push_back(source);
    result.rows += flush.rows.size();
    result.bytes += flush.arena.size() + flush.state.size();
    const bool gave_all = sweeps
                              ? flush.EndsSweep()
                              : flush.rows.size() < options_.rows_per_collect;
    if (gave_all) result.swept.push_back(source);
    if (result.bytes >= plan.batch_bytes) break;
    if (gave_all) source = plan.TakeNext(thread);
  }
  result.cost_factor = CostFactor(batch);
  absl::Status status;
  if (plan.takes_last_room && (result.swept.size() < plan.sources.size() ||
                               !AllFits(result.rows, result.bytes))) {
    status = absl::ResourceExhaustedError("the disk is full");
  }
  FaultPoint("server.flush.collected");
  if (status.ok() && options_.before_ingest) status = options_.before_ingest();
  if (status.ok()) status = store_.Ingest(batch, plan.pace);
  for (size_t i = 0; i < batch.size(); ++i) {
    given_by[i]->Flushed(batch[i], status);
  }
  return status;
}

// Whether the disk has room for a collected batch and for the rows that became
// dirty behind its sweep, which are assumed to be of the same average size.
bool WriteBehind::AllFits(size_t batch_rows, size_t batch_bytes) const {
  size_t dirty_rows = 0;
  {
    MutexLock lock(mu_);
    dirty_rows = std::max(DirtyRows(), batch_rows);
  }
  const size_t row_bytes = batch_rows == 0 ? 0 : batch_bytes / batch_rows;
  const size_t bytes = batch_bytes + (dirty_rows - batch_rows) * row_bytes;
  // An eighth for the pages' offsets and indexes.
  return !options_.may_write ||
         options_.may_write(bytes + bytes / 8 + kBatchBytesMin);
}

void WriteBehind::NoteSwept(absl::Span<FlushSource* const> swept, Due due,
                            size_t unfinished, absl::Duration took) {
  MutexLock lock(mu_);
  if (due == Due::kAll) {
    pass_time_ += took;
    sweeping_ = unfinished;
  }
  if (swept.empty()) return;
  if (due == Due::kLeaving) {
    const auto last = std::find(sources_.begin(), sources_.end(), swept.back());
    next_leaving_ = static_cast<size_t>(last - sources_.begin()) + 1;
    return;
  }
  for (FlushSource* source : swept) std::erase(pass_, source);
  if (!pass_.empty()) return;
  stored_until_ = pass_began_;
  last_pass_time_ = pass_time_;
}

void WriteBehind::NoteOutcome(uint64_t rows, size_t bytes,
                              const absl::Status& status) {
  if (!status.ok()) {
    LogError("write-behind: rows could not be stored and stay in memory: %s",
             ToString(status));
    if (options_.on_failure) options_.on_failure(status);
  }
  MutexLock lock(mu_);
  ++stats_.rounds;
  stats_.last_error = status;
  stats_.rows += rows;
  if (status.ok()) {
    backoff_ = absl::ZeroDuration();
    // Dirty rows that nobody would give: ask again later, do not spin.
    not_before_ =
        bytes == 0 ? clock_.Now() + kLookInterval : absl::ZeroDuration();
  } else {
    ++stats_.failures;
    backoff_ =
        std::clamp(2 * backoff_, options_.backoff_min, options_.backoff_max);
    not_before_ = clock_.Now() + backoff_;
  }
  round_running_ = false;
  settled_.NotifyAll();
}

}  // namespace paramo
