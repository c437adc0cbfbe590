// The methods of Control that create or drop several tables at once.
#include <set>

#include "client/core/control/control_internal.h"
#include "common/base/check.h"
#include "common/base/status.h"

namespace paramo::client {

Answer<v1::CreateTableReply> Control::CreateTables(
    const std::vector<v1::TableSpec>& specs, absl::Duration timeout) {
  PARAMO_CHECK(!specs.empty());
  v1::CreateTableRequest request;
  *request.mutable_spec() = specs.front();
  request.mutable_further_specs()->Add(specs.begin() + 1, specs.end());
  return Ask<v1::CreateTableReply>(&v1::Coordinator::Stub::CreateTable, request,
                                   timeout);
}

absl::Status Control::DropTables(const std::vector<std::string>& names,
                                 absl::Duration timeout) {
  if (names.empty()) return absl::OkStatus();
  // With their ids, a retry cannot drop tables that have taken the names since.
  PARAMO_ASSIGN_OR_RETURN(const auto list, ListTables(timeout));
  const std::set<std::string> wanted(names.begin(), names.end());
  v1::DropTableRequest request;
  const auto fill = [](const v1::Table& table, auto& entry) {
    entry.set_name(table.spec().name());
    entry.set_id(table.id());
  };
  for (const v1::Table& table : list->tables()) {
    if (!wanted.contains(table.spec().name())) continue;
    if (request.id() == 0) {
      fill(table, request);
    } else {
      fill(table, *request.add_further_tables());
    }
  }
  if (request.id() == 0) return absl::OkStatus();
  return Ask<v1::DropTableReply>(&v1::Coordinator::Stub::DropTable, request,
                                 timeout)
      .status();
}

}  // namespace paramo::client
