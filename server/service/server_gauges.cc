#include "server/service/server_gauges.h"

#include <functional>
#include <utility>

#include "common/base/resources.h"
#include "common/strand/task_timer.h"

namespace paramo {

std::vector<MetricsRegistry::Token> ExportServerGauges(
    MetricsRegistry& metrics, const ServerOptions& options,
    ServerStorage& storage, const Budget& held, const Budget& replies) {
  std::vector<MetricsRegistry::Token> gauges;
  auto gauge = [&](const char* name, const char* help,
                   std::function<double()> read) {
    gauges.push_back(metrics.AddGaugeFunction(name, help, {}, std::move(read)));
  };
  gauge("paramo_held_bytes", "Memory held by requests, by backing slice",
        [&] { return static_cast<double>(held.held()); });
  gauge("paramo_reply_bytes", "Memory of replies begun and not handed over",
        [&] { return static_cast<double>(replies.held()); });
  gauge("paramo_memory_limit_bytes", "Memory limit of the server",
        [&] { return static_cast<double>(options.memory_limit); });
  gauge("paramo_machine_memory_bytes", "RAM of the server's machine",
        [] { return static_cast<double>(MachineMemory()); });
  gauge("paramo_container_memory_bytes",
        "Memory limit of the server's container at the start; 0 if it has none",
        [bytes = ContainerMemory()] {
          return bytes < MachineMemory() ? static_cast<double>(bytes) : 0.0;
        });
  gauge("paramo_row_memory_limit_bytes", "Part of the limit that is for rows",
        [&] { return static_cast<double>(storage.row_memory().capacity()); });
  gauge("paramo_row_memory_bytes", "Memory of rows and their indexes",
        [&] { return static_cast<double>(storage.row_memory().used()); });
  gauge("paramo_row_overhead_bytes", "Row memory that eviction cannot release",
        [&] { return static_cast<double>(storage.row_memory().overhead()); });
  gauge("paramo_memory_wanted_bytes",
        "Memory limit that would hold the tables in use; 0 while all fit", [&] {
          const RowMemory& rows = storage.row_memory();
          if (rows.share() == kUnlimited) return 0.0;
          return static_cast<double>(MemoryPlan::LimitFor(
              rows.SumActiveDemand() + rows.overhead() - rows.reserved()));
        });
  gauge("paramo_miss_time_share",
        "Share of the last seconds in which evicted rows kept the server busy",
        [&] { return storage.misses().share(); });
  gauge("paramo_disk_wait_share",
        "Share of the last seconds in which pushes waited for the disk",
        [&] { return storage.disk_waits().share(); });
  gauge("paramo_dirty_rows", "Rows that the store does not have yet", [&] {
    return static_cast<double>(storage.write_behind().Stats().dirty_rows);
  });
  gauge("paramo_flush_failures", "Rounds of write-behind that failed", [&] {
    return static_cast<double>(storage.write_behind().Stats().failures);
  });
  gauge("paramo_flush_failing", "1 if the last round of write-behind failed",
        [&] { return !storage.write_behind().Stats().last_error.ok(); });
  gauge("paramo_flushed_rows", "Rows stored since the start", [&] {
    return static_cast<double>(storage.write_behind().Stats().rows);
  });
  gauge("paramo_damaged_shards", "Replicas that are damaged and not repaired",
        [&] { return static_cast<double>(storage.damage().shards.size()); });
  gauge("paramo_store_bytes", "Bytes of row files",
        [&] { return static_cast<double>(storage.rows().pages().bytes()); });
  gauge("paramo_store_runs", "Sorted runs of rows in the store",
        [&] { return static_cast<double>(storage.rows().Stats().runs); });
  gauge(
      "paramo_store_index_bytes", "Memory of the runs' filters and indexes",
      [&] { return static_cast<double>(storage.rows().Stats().index_bytes); });
  gauge("paramo_page_reads", "Pages read to find rows by key", [&] {
    return static_cast<double>(storage.rows().pages().fetcher().reads());
  });
  gauge("paramo_slow_page_reads", "Page reads that could not be batched", [&] {
    return static_cast<double>(storage.rows().pages().fetcher().slow_reads());
  });
  gauge("paramo_store_uncached_bytes",
        "Bytes of row files that are read without the page cache", [&] {
          return static_cast<double>(
              storage.rows().pages().cache().direct_bytes());
        });
  gauge("paramo_merged_bytes", "Bytes of rows that merges have rewritten", [&] {
    return static_cast<double>(storage.rows().Stats().bytes_merged);
  });
  gauge("paramo_unflushed_log_bytes", "Bytes of log that a restart would apply",
        [&] {
          return static_cast<double>(
              storage.write_behind().Stats().unstored_log_bytes);
        });
  gauge("paramo_storage_pressure",
        "How strongly storage paces the pushes, from 0 to 1",
        [&] { return storage.pacer().pressure(); });
  gauge("paramo_disk_full", "1 while pushes are refused for lack of disk space",
        [&] { return storage.disk() != nullptr && storage.disk()->full(); });
  gauge("paramo_disk_free_bytes", "Free space on the data directory's disk",
        [&] {
          return storage.disk() == nullptr
                     ? 0.0
                     : static_cast<double>(storage.disk()->free_bytes());
        });
  gauge("paramo_log_bytes", "Bytes of log segments on disk", [&] {
    return storage.log() == nullptr
               ? 0.0
               : static_cast<double>(storage.log()->Stats().segment_bytes);
  });
  gauge("paramo_log_buffered_bytes", "Bytes of records not written yet", [&] {
    return storage.log() == nullptr
               ? 0.0
               : static_cast<double>(storage.log()->Stats().buffered_bytes);
  });
  gauge("paramo_longest_task_seconds",
        "Longest time that one task held a shard in the last minute or two",
        [] { return absl::ToDoubleSeconds(LongestTaskTimes().elapsed); });
  gauge("paramo_longest_task_cpu_seconds",
        "Most processor time of one task in the last minute or two",
        [] { return absl::ToDoubleSeconds(LongestTaskTimes().processor); });
  return gauges;
}

}  // namespace paramo
