#include "server/admin/admin_service.h"

#include <unistd.h>

#include <algorithm>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/build.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "paramo/v1/admin.pb.h"
#include "server/admin/list_keys.h"
#include "server/admin/table_memory.h"
#include "server/admin/table_usage.h"
#include "server/service/blocking_method.h"

namespace paramo {
namespace {

// Empties the label `table` if it names a table outside `prefix`.
std::string HideForeignTable(std::string labels, const std::string& prefix) {
  constexpr std::string_view kLabel = "table=\"";
  const size_t label = labels.find(kLabel);
  if (label == std::string::npos) return labels;
  const size_t name = label + kLabel.size();
  if (labels.compare(name, prefix.size(), prefix) != 0) {
    labels.erase(name, labels.find('"', name) - name);
  }
  return labels;
}

// Hashes a slice of the rows. Returns the checksum once it covers all of them.
std::optional<uint64_t> ContinueChecksum(const Shard& shard,
                                         TableShard& table) {
  const size_t slice = 4 * table.ChecksumSliceRows();
  if (table.pool(RecordPart::kRows).slots() <= slice) return table.Checksum();
  const std::optional<uint64_t> sum = table.RollingChecksum(slice);
  // Only a replica that has peers needs to keep the checksum up to date.
  if (sum && !shard.tables().summed()) table.StopRollingChecksum();
  return sum;
}

}  // namespace

AdminService::AdminService(MetricsRegistry& metrics, ForEachShard for_each,
                           health::Troubles* troubles, const TableUsage* usage,
                           std::function<bool()> has_final_files)
    : metrics_(metrics),
      for_each_(std::move(for_each)),
      troubles_(troubles),
      usage_(usage),
      has_final_files_(std::move(has_final_files)),
      started_(SteadyClock().Now()) {}

absl::Status AdminService::Stats(const v1::StatsRequest& request,
                                 v1::StatsReply& reply,
                                 const tls::Identity& caller) {
  reply.set_build(kBuild);
  reply.set_pid(getpid());
  reply.set_uptime_s(absl::ToDoubleSeconds(SteadyClock().Now() - started_));
  for (const MetricSample& sample : metrics_.Collect()) {
    v1::Metric& metric = *reply.add_metrics();
    metric.set_name(sample.name);
    metric.set_labels(HideForeignTable(sample.labels, caller.prefix));
    metric.set_value(sample.value);
  }
  if (troubles_ != nullptr) {
    std::vector<health::Trouble> troubles = troubles_->Update();
    // A cause may name a table outside the caller's prefix.
    if (!caller.prefix.empty()) {
      for (health::Trouble& trouble : troubles) trouble.cause.clear();
    }
    health::AddTroubles(troubles, reply);
  }
  TableMemory tables;
  for_each_(std::nullopt, [&](Shard& shard) {
    ShardReport report = shard.Report();
    tables.Add(shard.tables(), report.serving);
    if (request.job_tables() && report.serving) {
      for (const auto& [id, job] : shard.jobs()) {
        job->written().MergeInto((*reply.mutable_job_tables())[id]);
      }
    }
    const bool held =
        request.all_replicas() && (report.last.lsn > 0 || shard.replaying());
    if (!report.serving && !held) return;
    v1::ShardStats& stats = *reply.add_shards();
    stats.set_shard(report.shard);
    stats.set_role(report.role);
    stats.set_epoch(report.epoch);
    stats.set_history(report.history);
    stats.set_last_lsn(report.last.lsn);
    stats.set_last_epoch(report.last.epoch);
    stats.set_lsn(report.lsn);
    stats.set_rows(report.rows);
    stats.set_resident_rows(report.resident_rows);
    stats.set_dirty_rows(report.dirty_rows);
    stats.set_bytes(report.bytes);
    stats.set_sessions(report.sessions);
    stats.set_parked(report.parked);
    stats.set_replaying(shard.replaying());
    stats.set_has_final_files(has_final_files_ && has_final_files_());
  });
  if (usage_ != nullptr) tables.AddTraffic(usage_->Traffic());
  tables.AppendMetrics(reply);
  return absl::OkStatus();
}

absl::Status AdminService::Checksum(const v1::ChecksumRequest& request,
                                    v1::ChecksumReply& reply,
                                    const tls::Identity& caller) {
  absl::Status found = NoTableError(request.table());
  uint64_t rows = 0;
  uint64_t sum = 0;
  std::vector<ShardId> unfinished;
  const auto add_slice = [&](Shard& shard) {
    if (!shard.serving()) return;  // its primary tells
    TableShard* table = shard.mutable_table(request.table());
    if (table == nullptr) return;
    found = caller.CheckName(table->config().name);
    if (!found.ok()) return;
    const std::optional<uint64_t> part = ContinueChecksum(shard, *table);
    if (!part) return unfinished.push_back(shard.id());
    rows += table->rows();
    sum += *part;
  };
  for_each_(std::nullopt, add_slice);
  while (!unfinished.empty()) {
    for (const ShardId id : std::exchange(unfinished, {})) {
      for_each_(id, add_slice);
    }
  }
  PARAMO_RETURN_IF_ERROR(denials_.Record(caller, "Checksum", found));
  reply.set_rows(rows);
  reply.set_sum(sum);
  return absl::OkStatus();
}

absl::Status AdminService::ListKeys(const v1::ListKeysRequest& request,
                                    v1::ListKeysReply& reply,
                                    const tls::Identity& caller) {
  listings_.Add();
  return denials_.Record(caller, "ListKeys",
                         ListShardKeys(for_each_, request, caller, reply));
}

SideService AdminService::Service() {
  return {
      "paramo.v1.Admin",
      {BlockingMethod("Stats", this, &AdminService::Stats, running_),
       BlockingMethod("Checksum", this, &AdminService::Checksum, running_),
       BlockingMethod("ListKeys", this, &AdminService::ListKeys, running_)}};
}

}  // namespace paramo
