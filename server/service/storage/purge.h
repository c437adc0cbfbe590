// Removes the deleted rows of one table from all files of a running server.
// See "Erasing rows" in docs/internals/storage.md.
#pragma once

#include <atomic>
#include <functional>
#include <string>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "server/service/storage/server_storage.h"

namespace paramo {
namespace v1 {
class PurgeRequest;
}  // namespace v1

// One purge. It borrows everything in its context. Threads: one that may block.
class Purge {
 public:
  struct Context {
    const v1::PurgeRequest& request;  // has a position for every shard
    ServerStorage& storage;           // has its shards
    const std::string& data_dir;
    const std::atomic<bool>& cancelled;  // ends a rewrite early
    bool discards_copies;  // that are behind and unused, instead of waiting
    // Called before each attempt at a step. An error ends the purge.
    std::function<absl::Status(const std::string& activity)> report;
  };

  explicit Purge(const Context& context);

  // Returns the damaged databases that the server has set aside.
  // Errors: those of `report`, Log::BeginPurge and RowStore::Rewrite
  absl::StatusOr<std::vector<std::string>> Run();

 private:
  absl::Status AwaitShards();
  absl::Status PurgeLog();
  absl::Status MergeTable();
  absl::Status ReplaceFiles();
  absl::Status CompactStates();
  // Repeats `step` until it returns true.
  absl::Status Until(const std::string& activity,
                     absl::FunctionRef<absl::StatusOr<bool>()> step) const;

  const Context context_;
  RowStore& rows_;
  const RowStore::MergeLimits limits_;
};

}  // namespace paramo
