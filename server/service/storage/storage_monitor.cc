#include "server/service/storage/storage_monitor.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "server/service/storage/process_memory.h"

namespace paramo {
namespace {

constexpr absl::Duration kBusyPeriod = absl::Milliseconds(20);
constexpr absl::Duration kIdlePeriod = absl::Milliseconds(100);
constexpr absl::Duration kCachePeriod = absl::Seconds(1);

// Debt is paid in steps of a batch, so the pressure falls slowly. It rises
// quickly, because memory has little headroom.
constexpr double kRiseSeconds = 0.05;
constexpr double kFallSeconds = 0.5;

// 8 MB/s. Merges that are behind cost only disk space and read time.
constexpr double kMergePressureMax = 0.75;

}  // namespace

StorageMonitor::StorageMonitor(Context context,
                               const LogBudget::Options& budget)
    : context_(std::move(context)), budget_(budget), indexes_(context_.memory) {
  thread_.Start("storage-monitor",
                [this, sampled = context_.clock.Now()]() mutable {
                  const absl::Duration now = context_.clock.Now();
                  const bool busy = Sample(now - std::exchange(sampled, now));
                  return busy ? kBusyPeriod : kIdlePeriod;
                });
}

// Returns whether the server is logging, flushing or pacing pushes.
bool StorageMonitor::Sample(absl::Duration elapsed) {
  const WriteBehindStats flush = context_.write_behind.Stats();
  const LogStats log = context_.log.Stats();
  const RowStoreStats store = context_.rows.Stats();
  const uint64_t indexes = IndexBytesToCharge(
      context_.memory_plan, store.index_bytes, store.index_bytes_needed);
  indexes_.Set({.overhead = indexes, .reserved = indexes - store.index_bytes});
  since_cache_measured_ += elapsed;
  if (store.index_bytes_needed > 0 && since_cache_measured_ >= kCachePeriod) {
    since_cache_measured_ = absl::ZeroDuration();
    context_.rows.SetCacheBytes(MeasureCacheRoom());
  }
  budget_.Update(
      {.unflushed_log = flush.unstored_log_bytes,
       .log_on_disk = context_.log.keeps_all() ? 0 : log.segment_bytes,
       .tables = std::max(store.run_bytes, context_.memory.used()) +
                 context_.held.held(),
       .disk_free = context_.disk.free_bytes(),
       .logged_total = log.position,
       .stored_total = store.bytes_ingested + store.bytes_merged,
       .replay_work_ns =
           context_.counters.replay_work_ns.load(std::memory_order_relaxed),
       .flushing = flush.writing,
       .replaying = context_.replaying()},
      elapsed);
  // A full disk gets space back only when the log's rows are flushed.
  const uint64_t trigger = context_.disk.full() ? 1 : budget_.trigger();
  context_.write_behind.SetLogBytes(trigger, trigger + trigger / 4);
  full_.store(budget_.pressure() >= 1, std::memory_order_relaxed);
  short_.store(budget_.is_short() || context_.disk.full(),
               std::memory_order_relaxed);
  context_.rebuilds.SetUrgency(budget_.urgency());
  // This is the log's usual size under full load, so it slows down no push.
  context_.log.Retain(context_.copies.ExpectsReturn() ? 3 * trigger : 0);

  const double of_evicted = std::max(
      flush.memory_pressure, kMergePressureMax * context_.rows.merge_debt());
  const bool fetches =
      context_.counters.fetches_running.load(std::memory_order_relaxed) > 0;
  context_.misses.Sample(fetches || of_evicted > 0,
                         context_.counters.rows_fetched.Value(), elapsed);
  context_.disk_waits.Sample(budget_.pressure() > 0, log, elapsed);
  const double target = std::min(1.0, std::max(budget_.pressure(), of_evicted));
  const double seconds = target > pressure_ ? kRiseSeconds : kFallSeconds;
  pressure_ = target + (pressure_ - target) *
                           std::exp(-absl::ToDoubleSeconds(elapsed) / seconds);
  if (pressure_ < 0.01) pressure_ = 0;
  context_.pacer.SetPressure(pressure_);
  return std::exchange(logged_, log.position) != log.position ||
         flush.writing || context_.pacer.pressure() > 0;
}

}  // namespace paramo
