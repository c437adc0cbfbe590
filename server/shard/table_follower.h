// Compares a shard's tables with successive cluster views.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "common/base/ids.h"
#include "server/shard/cluster_view.h"
#include "server/shard/shard_tables.h"

namespace paramo {

// Remembers which view each method handled last. If the next view follows that
// one, the method visits only its changed tables, and otherwise all tables.
//
// Threads: the shard's strand.
class TableFollower {
 public:
  explicit TableFollower(ShardTables& tables) : tables_(tables) {}

  // Calls ShardTables::Share with the view's configs.
  void Share(const ClusterView& view);

  // Returns the payloads of the catalogue records that bring the shard's tables
  // to `view`. The caller appends all of them.
  std::vector<std::string> PlanRecords(const ClusterView& view);

  // Call it when the tables were replaced, or planned records may be lost.
  void Reset() { shared_version_ = planned_version_ = 0; }

  // How many tables the methods have looked at so far.
  uint64_t visits() const { return visits_; }

 private:
  std::vector<TableId> TablesToVisit(const ClusterView& view, uint64_t since);

  ShardTables& tables_;
  uint64_t shared_version_ = 0;  // 0: none
  uint64_t planned_version_ = 0;
  uint64_t visits_ = 0;
};

// Appends `config` to a serialized message, as the v1::Table in field `field`.
void AppendTableField(int field, const TableConfig& config,
                      std::string& message);

}  // namespace paramo
