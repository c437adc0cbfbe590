#include "client/model/table_batch.h"

#include "client/core/core.h"
#include "client/snapshot/results.h"
#include "common/base/status.h"
#include "paramo/v1/control.pb.h"

namespace paramo::model {

absl::StatusOr<std::vector<uint32_t>> CreateTables(
    Cluster& cluster, const std::vector<v1::TableSpec>& specs) {
  if (specs.empty()) return std::vector<uint32_t>();
  client::Core& core = cluster.core();
  PARAMO_ASSIGN_OR_RETURN(
      const auto reply, core.control().CreateTables(specs, core.Deadline({})));
  std::vector<uint32_t> ids = {reply->table().id()};
  for (const v1::CreateTableReply& further : reply->further_tables()) {
    ids.push_back(further.table().id());
  }
  return ids;
}

absl::Status DropTables(Cluster& cluster,
                        const std::vector<std::string>& tables) {
  return client::ToAbsl(cluster.DropTables(tables));
}

}  // namespace paramo::model
