#include "client/cli/memory_records.h"

#include <algorithm>
#include <cstdint>
#include <string>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/health/disk_pace.h"
#include "common/health/miss_check.h"
#include "common/health/server_traffic.h"
#include "common/health/shard_health.h"
#include "common/health/table_use.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::cli {
namespace {

using TableFigure = uint64_t health::TableUse::*;

// 0 if the process does not report the metric.
uint64_t CountOf(const health::Process& process, const std::string& metric) {
  const double value = health::MetricOf(process, metric);
  return value > 0 && value < 0x1p64 ? static_cast<uint64_t>(value) : 0;
}

// For example "largest table: ads (3.00 GB, 75%)\n"; empty if all are 0.
std::string LeaderText(const v1::ClusterState& state,
                       const std::vector<health::Process>& processes,
                       TableFigure figure, const char* title,
                       const char* unit) {
  uint64_t total = 0;
  uint64_t most = 0;
  std::string name;
  for (const v1::Table& table : state.tables()) {
    const uint64_t bytes = health::SumTableUse(table.id(), processes).*figure;
    total += bytes;
    if (bytes <= most) continue;
    most = bytes;
    name = table.spec().name();
  }
  if (most == 0) return "";
  return absl::StrCat(title, " table: ", Printable(name), " (",
                      HumanBytes(static_cast<double>(most)), unit, ", ",
                      100 * most / total, "%)\n");
}

Cell BytesCell(uint64_t bytes) {
  Cell cell(bytes);
  cell.text = HumanBytes(static_cast<double>(bytes));
  return cell;
}

Cell TrafficCell(uint64_t bytes_per_second) {
  Cell cell = BytesCell(bytes_per_second);
  cell.text += "/s";
  return cell;
}

}  // namespace

Cell ServerTrafficCell(const health::Process* server) {
  const std::optional<double> traffic =
      server == nullptr ? std::nullopt : health::ComputeTraffic(*server);
  if (!traffic || !(*traffic >= 0 && *traffic < 0x1p64)) return Cell::Unknown();
  return TrafficCell(static_cast<uint64_t>(*traffic));
}

Records ServerMemoryRecords(const v1::ClusterState& state,
                            const std::vector<health::Process>& processes) {
  Records records({"server", "memory_limit", "used", "rows", "overhead",
                   "sessions", "requests", "other", "evicts_at"});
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
    const uint64_t sessions = bytes("paramo_session_bytes");
    const uint64_t requests =
        bytes("paramo_held_bytes") + bytes("paramo_reply_bytes");
    records.Add({server.id(), BytesCell(bytes("paramo_memory_limit_bytes")),
                 BytesCell(used), BytesCell(tables - overhead),
                 BytesCell(overhead), BytesCell(sessions), BytesCell(requests),
                 BytesCell(used - std::min(used, tables + sessions + requests)),
                 BytesCell(bytes("paramo_row_memory_limit_bytes"))});
  }
  return records;
}

Records TableMemoryRecords(const v1::ClusterState& state,
                           const std::vector<health::Process>& processes) {
  Records records({"table", "memory", "resident_rows", "evicted_rows",
                   "hit_rate", "traffic"});
  for (const v1::Table& table : state.tables()) {
    const health::TableUse use = health::SumTableUse(table.id(), processes);
    if (use.memory_bytes == 0) continue;
    records.Add({table.spec().name(), BytesCell(use.memory_bytes),
                 use.resident_rows, use.evicted_rows,
                 use.hit_rate ? Cell(*use.hit_rate) : Cell::Unknown(),
                 TrafficCell(use.bytes_per_second)});
  }
  return records;
}

std::string TableSummaryText(const v1::ClusterState& state,
                             const std::vector<health::Process>& processes) {
  const std::string largest = LeaderText(
      state, processes, &health::TableUse::memory_bytes, "largest", "");
  if (largest.empty()) return "";
  const bool is_partial =
      std::ranges::any_of(state.servers(), [&](const v1::Server& server) {
        const health::Process* process = health::FindServer(processes, server);
        return process == nullptr ? !IsRetired(server) : !process->status.ok();
      });
  const std::string misses = health::DescribeMisses(processes);
  const std::string disks = health::DescribeDiskPace(processes);
  return absl::StrCat(
      "\n", largest,
      LeaderText(state, processes, &health::TableUse::bytes_per_second,
                 "busiest", "/s"),
      misses, misses.empty() ? "" : "\n", disks, disks.empty() ? "" : "\n",
      is_partial ? "the tables' figures lack the servers that are down or sent "
                   "no metrics\n"
                 : "");
}

}  // namespace paramo::cli
