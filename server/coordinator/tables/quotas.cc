#include "server/coordinator/tables/quotas.h"

#include <algorithm>
#include <set>
#include <utility>

#include "absl/container/flat_hash_map.h"
#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/routing/quotas.h"
#include "common/routing/table_error.h"
#include "common/routing/write_mark.h"
#include "common/snapshot/manifest.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"
#include "paramo/v1/snapshot.pb.h"
#include "paramo/v1/stored.pb.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

constexpr absl::Duration kQuotaReviewPeriod = absl::Milliseconds(100);

// A record store keeps up to 4 MiB of replaced values. Without this minimum,
// the record stores of a few models would fill a small quota.
constexpr uint64_t kBookkeepingBytesMin = uint64_t{64} << 20;

bool IsBookkeeping(const v1::TableSpec& spec) {
  return IsBookkeepingTable(spec.dim(), spec.seed(), spec.rule().name());
}

// Whether the table is the mark of a load, or the PyTorch SDK computes initial
// rows with it. Such a table stays empty, and a full quota gives it no keys.
bool IsScratchTable(const std::string& name) {
  return absl::StrContains(name, ".initial-") || IsWriteMark(name);
}

// A report with a shard that has moved since would count that shard twice.
bool IsCurrentReport(const v1::QuotaReport& report, uint32_t server,
                     const v1::ClusterState& state) {
  return std::ranges::all_of(report.shards(), [&](uint32_t shard) {
    return shard < static_cast<uint32_t>(state.shards_size()) &&
           state.shards(static_cast<int>(shard)).primary() == server;
  });
}

// Bounds what admitted steps add to a full quota. The allowance starts at the
// use and not at the limit, because an operator may set a limit far below the
// use while steps are under way. Returns whether it has changed `quota`.
bool LimitSteps(v1::Quota& quota, bool is_full, uint64_t stored_bytes,
                bool is_partial) {
  uint64_t end = is_full ? quota.steps_end_bytes() : 0;
  if (is_full && end == 0 && !is_partial) {
    end = stored_bytes +
          std::max(quota.stored_bytes() / 10, kStepAllowanceBytesMin);
  }
  const bool closes =
      end > 0 && (stored_bytes > end || (quota.closes_steps() && is_partial));
  const bool changes =
      end != quota.steps_end_bytes() || closes != quota.closes_steps();
  quota.set_steps_end_bytes(end);
  quota.set_closes_steps(closes);
  return changes;
}

}  // namespace

Quotas::Quotas(v1::StoredCluster& cluster, std::function<void()> store)
    : cluster_(cluster), store_(std::move(store)) {}

Quotas::~Quotas() = default;

absl::Status Quotas::Set(const v1::SetQuotaRequest& request,
                         v1::Quota& result) {
  const std::string& prefix = request.prefix();
  PARAMO_RETURN_IF_ERROR(ValidateName("prefix", prefix));
  if (!request.has_stored_bytes() && !request.has_bytes_per_second()) {
    return absl::InvalidArgumentError(
        "nothing to change: set stored_bytes or bytes_per_second");
  }
  auto& quotas = *cluster_.mutable_quotas();
  const auto old = std::ranges::find(quotas, prefix, &v1::Quota::prefix);
  const bool exists = old != quotas.end();
  result = exists ? *old : v1::Quota();
  result.set_prefix(prefix);
  if (request.has_stored_bytes()) {
    result.set_stored_bytes(request.stored_bytes());
    if (result.stored_bytes() == 0 ||
        result.stored_bytes() >= UseOf(prefix).stored_bytes) {
      result.set_stage(v1::Quota::OPEN);
      result.set_closes_bookkeeping(false);
      closing_since_.erase(prefix);
    }
    // The next review measures the allowance from the use at that time.
    result.clear_steps_end_bytes();
    result.clear_closes_steps();
  }
  if (request.has_bytes_per_second()) {
    result.set_bytes_per_second(request.bytes_per_second());
  }
  const bool stays = result.stored_bytes() > 0 || result.bytes_per_second() > 0;
  if (stays && !exists) PARAMO_RETURN_IF_ERROR(CheckNewPrefix(prefix));
  if (exists) quotas.erase(old);
  if (stays) *quotas.Add() = result;
  std::sort(quotas.pointer_begin(), quotas.pointer_end(),
            [](const v1::Quota* a, const v1::Quota* b) {
              return a->prefix() < b->prefix();
            });
  store_();
  return absl::OkStatus();
}

absl::Status Quotas::CheckNewPrefix(const std::string& prefix) const {
  for (const v1::Quota& other : cluster_.quotas()) {
    if (prefix.starts_with(other.prefix()) ||
        other.prefix().starts_with(prefix)) {
      return absl::FailedPreconditionError(absl::StrCat(
          "prefix `", prefix, "` overlaps `", other.prefix(),
          "`, which has a quota, and a table can have only one; to change "
          "that quota, give its prefix exactly"));
    }
  }
  if (static_cast<size_t>(cluster_.quotas_size()) < kQuotasMax) {
    return absl::OkStatus();
  }
  return absl::ResourceExhaustedError(absl::StrCat(
      "the cluster has its ", kQuotasMax, " quotas; remove one first"));
}

void Quotas::OnReport(uint32_t server, const v1::QuotaReport& report) {
  reports_[server] = std::make_unique<v1::QuotaReport>(report);
}

void Quotas::Review(const v1::ClusterState& state, absl::Duration now) {
  if (cluster_.quotas().empty()) {
    reports_.clear();
    uses_.clear();
    return;
  }
  if (state.version() == reviewed_version_ &&
      now < reviewed_at_ + kQuotaReviewPeriod) {
    return;
  }
  reviewed_version_ = state.version();
  reviewed_at_ = now;
  SumReports(state);
  bool changed = false;
  for (v1::Quota& quota : *cluster_.mutable_quotas()) {
    changed |= Advance(quota, now);
  }
  if (changed) store_();
}

// A dropped table is not in `state`, so it stops counting before the next
// report.
void Quotas::SumReports(const v1::ClusterState& state) {
  std::erase_if(reports_, [&](const auto& entry) {
    return entry.second->shards().empty() ||
           !IsCurrentReport(*entry.second, entry.first, state);
  });
  uses_.clear();
  for (const v1::Quota& quota : cluster_.quotas()) {
    uses_[quota.prefix()].uncounted_shards = state.shards_size();
  }
  absl::flat_hash_map<uint32_t, uint64_t> table_bytes;
  for (const auto& [server, report] : reports_) {
    for (const auto& [id, bytes] : report->table_bytes()) {
      table_bytes[id] += bytes;
    }
    for (const auto& [prefix, traffic] : report->traffic()) {
      const auto found = uses_.find(prefix);
      if (found == uses_.end()) continue;
      Use& use = found->second;
      use.bytes_per_second += traffic.bytes_per_second();
      use.wait_seconds = std::max(use.wait_seconds, traffic.wait_seconds());
      use.uncounted_shards -=
          std::min<uint32_t>(use.uncounted_shards, report->shards_size());
    }
  }
  for (const v1::Table& table : state.tables()) {
    const v1::Quota* quota = FindQuota(cluster_.quotas(), table.spec().name());
    if (quota == nullptr) continue;
    Use& use = uses_[quota->prefix()];
    const uint64_t bytes = table_bytes[table.id()];
    use.stored_bytes += bytes;
    if (IsBookkeeping(table.spec())) use.bookkeeping_bytes += bytes;
  }
}

bool Quotas::Advance(v1::Quota& quota, absl::Duration now) {
  const std::string& prefix = quota.prefix();
  const uint64_t limit = quota.stored_bytes();
  if (limit == 0) return false;
  const Use use = UseOf(prefix);
  const bool is_partial = use.uncounted_shards > 0;
  const bool was_full = quota.stage() != v1::Quota::OPEN;
  const bool is_full = use.stored_bytes > limit || (was_full && is_partial);
  v1::Quota::Stage stage = is_full ? v1::Quota::CLOSED : v1::Quota::OPEN;
  if (is_full && quota.stage() != v1::Quota::CLOSED &&
      now < closing_since_.try_emplace(prefix, now).first->second +
                kQuotaClosingTime) {
    stage = v1::Quota::CLOSING;
  } else {
    closing_since_.erase(prefix);
  }
  // Bookkeeping tables have a limit too, or a trainer could keep rows in them.
  const bool closes_bookkeeping =
      use.bookkeeping_bytes > std::max(limit, kBookkeepingBytesMin) ||
      (quota.closes_bookkeeping() && is_partial);
  const bool steps_changed =
      LimitSteps(quota, is_full, use.stored_bytes, is_partial);
  if (stage == quota.stage() &&
      closes_bookkeeping == quota.closes_bookkeeping()) {
    return steps_changed;
  }
  if (is_full != was_full) {
    LogInfo("the quota of prefix %s %s: %d of %d stored bytes", prefix,
            is_full ? "is full" : "has room again", use.stored_bytes, limit);
  }
  quota.set_stage(stage);
  quota.set_closes_bookkeeping(closes_bookkeeping);
  return true;
}

absl::Status Quotas::CheckNewTables(const v1::CreateTableRequest& request,
                                    const v1::ClusterState& state) const {
  const auto check = [&](const v1::TableSpec& spec) {
    const std::string& name = spec.name();
    const v1::Quota* quota = FindQuota(cluster_.quotas(), name);
    const auto has_name = [&](const v1::Table& table) {
      return table.spec().name() == name;
    };
    if (quota == nullptr || !IsFull(*quota, IsBookkeeping(spec)) ||
        IsScratchTable(name) || std::ranges::any_of(state.tables(), has_name)) {
      return absl::OkStatus();
    }
    return AboutTable(FullQuotaError(*quota, "it takes no new tables"), name);
  };
  PARAMO_RETURN_IF_ERROR(check(request.spec()));
  for (const v1::TableSpec& spec : request.further_specs()) {
    PARAMO_RETURN_IF_ERROR(check(spec));
  }
  return absl::OkStatus();
}

absl::Status Quotas::CheckPublication(const v1::PublishRestoreRequest& request,
                                      const v1::ClusterState& state) const {
  for (const auto& rename : request.tables()) {
    const v1::Quota* quota = FindQuota(cluster_.quotas(), rename.name());
    if (quota == nullptr || quota->stage() == v1::Quota::OPEN) continue;
    // A rename within the prefix adds nothing.
    const auto source =
        std::ranges::find(state.tables(), rename.staging_id(), &v1::Table::id);
    if (source != state.tables().end() &&
        source->spec().name().starts_with(quota->prefix()) &&
        !IsStagingTableName(source->spec().name())) {
      continue;
    }
    return FullQuotaError(*quota, "it takes no copies and restores");
  }
  return absl::OkStatus();
}

void Quotas::FillList(v1::ListQuotasReply& reply) const {
  for (const v1::Quota& quota : cluster_.quotas()) {
    const Use use = UseOf(quota.prefix());
    v1::QuotaUse& out = *reply.add_quotas();
    *out.mutable_quota() = quota;
    out.set_stored_bytes(use.stored_bytes);
    out.set_bytes_per_second(use.bytes_per_second);
    out.set_wait_seconds(use.wait_seconds);
    out.set_is_partial(use.uncounted_shards > 0);
  }
}

Quotas::Use Quotas::UseOf(const std::string& prefix) const {
  const auto found = uses_.find(prefix);
  return found == uses_.end() ? Use() : found->second;
}

}  // namespace paramo
