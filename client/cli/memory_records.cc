#include "client/cli/memory_records.h"

#include <algorithm>
#include <cstdint>
#include <string>

#include "absl/strings/str_cat.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::cli {
namespace {

// 0 if the process does not report the metric.
uint64_t CountOf(const health::Process& process, const std::string& metric) {
  const double value = health::MetricOf(process, metric);
  return value > 0 && value < 0x1p64 ? static_cast<uint64_t>(value) : 0;
}

Cell BytesCell(uint64_t bytes) {
  Cell cell(bytes);
  cell.text = HumanBytes(static_cast<double>(bytes));
  return cell;
}

Cell HitRateCell(uint64_t keys, uint64_t reads) {
  if (keys > 0) {
    return static_cast<double>(keys - std::min(keys, reads)) /
           static_cast<double>(keys);
  }
  Cell unknown(0);
  unknown.text = "-";
  unknown.json = "null";
  return unknown;
}

}  // namespace

Records ServerMemoryRecords(const v1::ClusterState& state,
                            const std::vector<health::Process>& processes) {
  Records records({"server", "memory_limit", "used", "rows", "overhead",
                   "requests", "other", "evicts_at"});
  for (const v1::Server& server : state.servers()) {
    const auto process = std::ranges::find(processes, server.address(),
                                           &health::Process::address);
    if (server.status() != v1::SERVER_STATUS_UP || process == processes.end() ||
        !process->metrics.contains("paramo_memory_limit_bytes")) {
      continue;
    }
    const auto bytes = [&](const char* name) {
      return CountOf(*process, name);
    };
    const uint64_t used = bytes("paramo_resident_memory_bytes");
    const uint64_t tables = bytes("paramo_row_memory_bytes");
    const uint64_t overhead =
        std::min(tables, bytes("paramo_row_overhead_bytes"));
    const uint64_t requests =
        bytes("paramo_held_bytes") + bytes("paramo_reply_bytes");
    records.Add({server.id(), BytesCell(bytes("paramo_memory_limit_bytes")),
                 BytesCell(used), BytesCell(tables - overhead),
                 BytesCell(overhead), BytesCell(requests),
                 BytesCell(used - std::min(used, tables + requests)),
                 BytesCell(bytes("paramo_row_memory_limit_bytes"))});
  }
  return records;
}

Records TableMemoryRecords(const v1::ClusterState& state,
                           const std::vector<health::Process>& processes) {
  Records records(
      {"table", "memory", "resident_rows", "evicted_rows", "hit_rate"});
  for (const v1::Table& table : state.tables()) {
    const auto sum = [&](const char* name) {
      const std::string metric =
          absl::StrCat(name, "{table_id=\"", table.id(), "\"}");
      uint64_t total = 0;
      for (const health::Process& one : processes)
        total += CountOf(one, metric);
      return total;
    };
    const uint64_t bytes = sum("paramo_table_memory_bytes");
    if (bytes == 0) continue;
    records.Add({table.spec().name(), BytesCell(bytes),
                 sum("paramo_table_resident_rows"),
                 sum("paramo_table_evicted_rows"),
                 HitRateCell(sum("paramo_table_recent_keys"),
                             sum("paramo_table_recent_reads"))});
  }
  return records;
}

}  // namespace paramo::cli
