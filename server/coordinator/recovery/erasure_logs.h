// What the coordinator knows about erasures: the newest one of each log, and no
// keys except those that release 0.11.0 left. See docs/internals/erasure.md.
#pragma once

#include <cstdint>
#include <memory>
#include <string>

#include "absl/status/status.h"
#include "server/coordinator/changes.h"

namespace paramo {
namespace v1 {
class ClusterState;
class ErasureLog;
class ListErasedKeysReply;
class ListErasedKeysRequest;
class PublishRestoreRequest;
class RecordErasureLogRequest;
}  // namespace v1

// Errors: those of the methods of service Snapshots. Threads: one.
class ErasureLogs {
 public:
  // A coordinator of release 0.11.0 refuses a store with such an entry, so it
  // cannot serve a load that ignores the logs.
  static constexpr char kKeyPrefix[] = "erasure_logs/";
  static constexpr char kOldKeyPrefix[] = "erased/";

  ErasureLogs(Changes& changes, uint64_t keys_max);
  ~ErasureLogs();

  static void Store(const v1::ErasureLog& log, Changes& changes);

  // Each replaces the entry of the same name or id. Errors: DATA_LOSS
  absl::Status Load(const std::string& value);
  absl::Status LoadOld(const std::string& value);

  absl::Status Record(const v1::RecordErasureLogRequest& request);
  absl::Status FillList(const v1::ListErasedKeysRequest& request,
                        v1::ListErasedKeysReply& reply) const;
  absl::Status CheckPublication(const v1::PublishRestoreRequest& request) const;
  bool Contains(const std::string& log) const;
  void FillState(v1::ClusterState& state) const;

 private:
  struct Entries;

  uint64_t CountErasures() const;

  Changes& changes_;
  const uint64_t keys_max_;
  const std::unique_ptr<Entries> entries_;
};

}  // namespace paramo
