// What a server's shards count, together. References into the registry, taken
// once; recording is lock-free.
#pragma once

#include <array>
#include <atomic>
#include <list>
#include <memory>
#include <string>
#include <utility>

#include "common/base/mutex.h"
#include "common/metrics/metrics.h"
#include "common/wire/section.h"
#include "server/shard/rows/expiry_lag.h"

namespace paramo {

struct ShardCounters {
  explicit ShardCounters(MetricsRegistry& registry);

  // How many clocks behind the pushes of a job are (SyncPolicy::StalenessOf).
  // It is exported while a shard holds it. Of the others, only the last few
  // are.
  std::shared_ptr<Histogram> StalenessOf(const std::string& job);

  Counter& push_rows;
  Counter& pull_rows;
  Counter& rows_created;
  Counter& rows_deleted;
  Counter& rows_skipped;
  Counter& rows_clipped;
  Counter& duplicates;          // retries answered from memory
  Counter& resent_bytes;        // of records, to other replicas
  Counter& rounds;              // closed
  Counter& contributions_late;  // dropped: their round was closed
  Counter& contributions_dead;  // discarded: the worker left in mid-step
  Counter& rows_evicted;
  Counter& rows_fetched;
  Counter& announced_keys;
  Counter& announced_keys_ignored;
  Histogram& fetch_ns;
  Gauge& resident_rows;  // of tables with a memory budget, as is the next
  Gauge& resident_bytes;
  Gauge& waiting_for_rows;
  Gauge& parked_pulls;
  Gauge& held_pushes;
  Gauge& round_deadlines;
  Gauge& waiting_for_commit;
  Gauge& session_bytes;
  ExpiryLag expiry_lag;
  std::array<Counter*, wire::kReasonCount> refused;  // by reason
  // An estimate of the time that replaying the records so far would take,
  // without reading the log. Relaxed.
  std::atomic<uint64_t> replay_work_ns{0};
  // The shards whose evicted rows are being read. Relaxed.
  std::atomic<int> fetches_running{0};

  void CountRefusal(wire::Reason reason) {
    refused[static_cast<size_t>(reason)]->Add();
  }

 private:
  MetricsRegistry& registry_;
  Mutex mu_;
  // By job, the most recently started first.
  std::list<std::pair<std::string, std::shared_ptr<Histogram>>> staleness_
      ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
