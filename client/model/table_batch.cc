#include "client/model/table_batch.h"

#include <algorithm>
#include <atomic>
#include <thread>

#include "absl/functional/function_ref.h"
#include "client/core/core.h"
#include "client/snapshot/results.h"
#include "common/base/status.h"
#include "paramo/v1/control.pb.h"

namespace paramo::model {
namespace {

constexpr size_t kConcurrentCallsMax = 32;

absl::Status ForEachIndex(size_t count,
                          absl::FunctionRef<absl::Status(size_t)> call) {
  std::atomic<size_t> next = 0;  // hands out indices, and orders nothing else
  std::vector<absl::Status> results(std::min(count, kConcurrentCallsMax));
  std::vector<std::jthread> threads;
  threads.reserve(results.size());
  for (absl::Status& result : results) {
    threads.emplace_back([&] {
      for (size_t index = next++; index < count; index = next++) {
        result = call(index);
        if (!result.ok()) next = count;
      }
    });
  }
  threads.clear();
  for (const absl::Status& result : results) PARAMO_RETURN_IF_ERROR(result);
  return absl::OkStatus();
}

}  // namespace

absl::StatusOr<std::vector<uint32_t>> CreateTables(
    Cluster& cluster, const std::vector<v1::TableSpec>& specs) {
  client::Core& core = cluster.core();
  std::vector<uint32_t> ids(specs.size());
  PARAMO_RETURN_IF_ERROR(ForEachIndex(specs.size(), [&](size_t index) {
    const auto created =
        core.control().CreateTable(specs[index], core.Deadline({}));
    if (created.ok()) ids[index] = (*created)->table().id();
    return created.status();
  }));
  return ids;
}

absl::Status DropTables(Cluster& cluster,
                        const std::vector<std::string>& tables) {
  return ForEachIndex(tables.size(), [&](size_t index) {
    const absl::Status status =
        client::ToAbsl(cluster.DropTable(tables[index]));
    return absl::IsNotFound(status) ? absl::OkStatus() : status;
  });
}

}  // namespace paramo::model
