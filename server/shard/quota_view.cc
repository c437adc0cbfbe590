#include "server/shard/quota_view.h"

#include <span>

#include "absl/algorithm/container.h"
#include "common/routing/quotas.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo {
namespace {

// A pending key is not new. A key that the filters of evicted rows accept does
// not count as new either, because an exact answer would need a disk read.
bool IsNewKey(const TableShard& table, Key key) {
  const auto record = table.FindRecord(key);
  return record.has_value() ? record->empty() : !table.MayBeCold(key);
}

}  // namespace

QuotaView::QuotaView(const v1::ClusterState& state) {
  for (const v1::Table& table : state.tables()) {
    const v1::TableSpec& spec = table.spec();
    const v1::Quota* quota = FindQuota(state.quotas(), spec.name());
    if (quota == nullptr) continue;
    tables_.push_back(table.id());
    quotas_[table.id()] = quota;
    if (quota->stage() == v1::Quota::CLOSED &&
        IsFull(*quota, IsBookkeepingTable(spec.dim(), spec.seed(),
                                          spec.rule().name()))) {
      closed_[table.id()] = quota;
    }
  }
}

const v1::Quota* QuotaView::QuotaOf(TableId table) const {
  const auto found = quotas_.find(table);
  return found == quotas_.end() ? nullptr : found->second;
}

Refusal QuotaView::CheckNewKeys(std::span<const TablePart> parts,
                                const ShardTables& tables,
                                bool is_admitted) const {
  if (closed_.empty()) return {};
  for (const TablePart& part : parts) {
    const auto closed = closed_.find(part.table());
    if (closed == closed_.end() || part.rejected() ||
        !part.form().may_add_keys() ||
        (is_admitted && !closed->second->closes_steps())) {
      continue;
    }
    const TableShard& table = *tables.Find(part.table());
    const auto is_new = [&](Key key) { return IsNewKey(table, key); };
    if (absl::c_any_of(part.keys, is_new)) {
      return {NewKeysError(*closed->second, table.config().name),
              wire::Reason::kRows, /*is_quota_full=*/true};
    }
  }
  return {};
}

}  // namespace paramo
