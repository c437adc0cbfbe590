// The quotas of one cluster state, by table (docs/internals/quotas.md).
#pragma once

#include <memory>
#include <span>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "common/base/ids.h"
#include "server/shard/refusal.h"
#include "server/shard/shard_tables.h"
#include "server/shard/table_part.h"

namespace paramo {

namespace v1 {
class ClusterState;
class Quota;
}  // namespace v1

// Immutable. It points into its state, which the ClusterView keeps.
// Threads: any.
class QuotaView {
 public:
  explicit QuotaView(const v1::ClusterState& state);

  // Returns null if no quota has the table's prefix.
  const v1::Quota* QuotaOf(TableId table) const;

  // The tables that have a quota.
  const std::vector<TableId>& tables() const { return tables_; }

  // Checks the decoded parts of a push. Visits none unless a quota is closed.
  // An admitted step passes until the quota's allowance for steps is used up.
  // Errors: RESOURCE_EXHAUSTED, kRows  a part adds a key to a closed table
  Refusal CheckNewKeys(std::span<const TablePart> parts,
                       const ShardTables& tables, bool is_admitted) const;

 private:
  std::vector<TableId> tables_;
  absl::flat_hash_map<TableId, const v1::Quota*> quotas_;
  absl::flat_hash_map<TableId, const v1::Quota*> closed_;
};

}  // namespace paramo
