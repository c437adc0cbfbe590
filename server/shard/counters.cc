#include "server/shard/counters.h"

#include <algorithm>

namespace paramo {

ShardCounters::ShardCounters(MetricsRegistry& r)
    : push_rows(
          r.AddCounter("paramo_push_rows_total", "Gradient rows accepted")),
      pull_rows(r.AddCounter("paramo_pull_rows_total", "Rows answered")),
      rows_created(r.AddCounter("paramo_rows_created_total",
                                "Rows made by their first push")),
      rows_deleted(r.AddCounter("paramo_rows_deleted_total",
                                "Rows that were deleted or expired.")),
      rows_skipped(r.AddCounter(
          "paramo_rows_skipped_total",
          "Rows left unchanged: gradient or result not finite, or no room")),
      rows_clipped(r.AddCounter("paramo_rows_clipped_total",
                                "Rows whose gradient held a NaN or an infinity "
                                "that the table's policy clip took away")),
      duplicates(r.AddCounter("paramo_push_duplicates_total",
                              "Retried pushes answered from memory")),
      resent_bytes(r.AddCounter(
          "paramo_replication_resent_bytes_total",
          "Bytes of log records that were sent to a replica more than once")),
      rounds(r.AddCounter("paramo_rounds_closed_total",
                          "Rounds applied, counted per shard")),
      contributions_late(
          r.AddCounter("paramo_contributions_late_total",
                       "Sections dropped because their round was closed")),
      contributions_dead(r.AddCounter(
          "paramo_contributions_dead_total",
          "Sections discarded because their worker left in mid-step")),
      rows_evicted(r.AddCounter(
          "paramo_rows_evicted_total",
          "Rows that left memory for the store, for a table's memory budget")),
      rows_fetched(r.AddCounter("paramo_rows_fetched_total",
                                "Evicted rows that were waited for")),
      announced_keys(r.AddCounter(
          "paramo_announced_keys_total",
          "Announced keys whose rows were protected from eviction")),
      announced_keys_ignored(
          r.AddCounter("paramo_announced_keys_ignored_total",
                       "Announced keys that were ignored for lack of memory")),
      fetch_ns(r.AddHistogram(
          "paramo_row_fetch_seconds",
          "From asking the store for evicted rows to having them; counted per "
          "batch of a shard",
          /*unit=*/1e-9)),
      resident_rows(r.AddGauge(
          "paramo_resident_rows",
          "Rows in memory, of the tables that have a memory budget")),
      resident_bytes(r.AddGauge(
          "paramo_resident_row_bytes",
          "Bytes of rows in memory, of the tables that have a memory budget")),
      waiting_for_rows(
          r.AddGauge("paramo_waiting_for_rows",
                     "Requests that wait for evicted rows to be read back")),
      parked_pulls(r.AddGauge("paramo_parked_pulls",
                              "Pulls waiting for a round to close")),
      held_pushes(r.AddGauge("paramo_held_pushes",
                             "Pushes waiting for an earlier number")),
      round_deadlines(r.AddGauge("paramo_round_deadlines",
                                 "Open rounds that a deadline will close")),
      waiting_for_commit(r.AddGauge(
          "paramo_waiting_for_commit",
          "Requests that wait until a record before them is applied")),
      session_bytes(r.AddGauge(
          "paramo_session_bytes",
          "Memory for recognizing the repeated pushes of clients")),
      expiry_lag(r),
      registry_(r) {
  for (size_t i = 0; i < refused.size(); ++i) {
    refused[i] = &r.AddCounter(
        "paramo_refused_total", "Sections and requests refused, by reason",
        {{"reason", wire::ReasonName(static_cast<wire::Reason>(i))}});
  }
}

std::shared_ptr<Histogram> ShardCounters::StalenessOf(const std::string& job) {
  // `paramo job describe` shows the staleness of a job that has just ended.
  constexpr size_t kEndedJobsKept = 8;
  MutexLock lock(mu_);
  const auto known = std::ranges::find_if(
      staleness_, [&](const auto& entry) { return entry.first == job; });
  if (known != staleness_.end()) {
    staleness_.splice(staleness_.begin(), staleness_, known);
    return known->second;
  }
  size_t ended = 0;
  staleness_.remove_if([&](const auto& entry) {
    return entry.second.use_count() == 1 && ++ended > kEndedJobsKept;
  });
  auto added = registry_.AddTemporaryHistogram(
      "paramo_push_staleness_clocks",
      "Clocks that pushes ending a step are behind the fastest worker, or in "
      "rounds behind the open one; counted per shard",
      /*unit=*/1, {{"job", job}});
  return staleness_.emplace_front(job, std::move(added)).second;
}

}  // namespace paramo
