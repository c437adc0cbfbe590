// The methods of Control that create or drop several tables at once.
#include <algorithm>
#include <atomic>
#include <set>
#include <tuple>
#include <utility>

#include "absl/functional/function_ref.h"
#include "client/core/control/control_internal.h"
#include "common/base/check.h"
#include "common/base/in_parallel.h"
#include "common/base/status.h"
#include "common/routing/features.h"
#include "common/routing/table_error.h"

namespace paramo::client {
namespace {

// Makes one call per table, for coordinators without batches. Each request
// waits for the servers' next heartbeats, so several run at once. Stops at the
// first error.
absl::Status CallForEach(int count, absl::FunctionRef<absl::Status(int)> call) {
  constexpr size_t kConcurrentCallsMax = 32;
  std::atomic<bool> failed = false;  // orders nothing else
  const auto call_one = [&](size_t index) {
    absl::Status status =
        failed ? absl::OkStatus() : call(static_cast<int>(index));
    if (!status.ok()) failed = true;
    return status;
  };
  for (const auto& result : InParallel(count, call_one, kConcurrentCallsMax)) {
    PARAMO_RETURN_IF_ERROR(result);
  }
  return absl::OkStatus();
}

}  // namespace

Answer<v1::CreateTableReply> Control::CreateTables(
    const std::vector<v1::TableSpec>& specs, absl::Duration timeout) {
  PARAMO_CHECK(!specs.empty());
  if (specs.size() == 1) return CreateTable(specs.front(), timeout);
  std::set<std::tuple<bool, int, bool>> checked;  // what CheckOptions reads
  for (const v1::TableSpec& spec : specs) {
    const bool is_new =
        checked
            .emplace(HasRowLifecycle(spec), spec.storage(), spec.max_rows() > 0)
            .second;
    if (!is_new) continue;
    PARAMO_RETURN_IF_ERROR(
        AboutTable(CheckOptions(spec, timeout), spec.name()));
  }
  v1::CreateTableRequest request;
  *request.mutable_spec() = specs.front();
  request.mutable_further_specs()->Add(specs.begin() + 1, specs.end());
  PARAMO_ASSIGN_OR_RETURN(
      auto reply, Ask<v1::CreateTableReply>(&v1::Coordinator::Stub::CreateTable,
                                            request, timeout));
  const int count = request.further_specs_size();
  if (reply->further_tables_size() == count) return reply;

  // The first table is opened again, for CreateTable's check of the response.
  PARAMO_RETURN_IF_ERROR(CreateTable(specs.front(), timeout).status());
  reply->clear_further_tables();
  for (int i = 0; i < count; ++i) reply->add_further_tables();
  PARAMO_RETURN_IF_ERROR(CallForEach(count, [&](int index) {
    const v1::TableSpec& spec = request.further_specs(index);
    const Answer<v1::CreateTableReply> one = CreateTable(spec, timeout);
    if (one.ok()) *reply->mutable_further_tables(index) = **one;
    return AboutTable(one.status(), spec.name());
  }));
  return reply;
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
  const auto send = [&](const v1::DropTableRequest& drop) {
    return Ask<v1::DropTableReply>(&v1::Coordinator::Stub::DropTable, drop,
                                   timeout);
  };
  PARAMO_ASSIGN_OR_RETURN(const auto reply, send(request));
  if (reply->dropped_further()) return absl::OkStatus();
  return CallForEach(request.further_tables_size(), [&](int index) {
    v1::DropTableRequest one;
    one.set_name(request.further_tables(index).name());
    one.set_id(request.further_tables(index).id());
    return AboutTable(send(one).status(), one.name());
  });
}

}  // namespace paramo::client
