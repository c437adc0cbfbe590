// The outcomes of the latest snapshots. They are stored, so that the snapshot
// age survives a restart of the coordinator.
#pragma once

#include <string>

#include "absl/status/status.h"
#include "server/coordinator/changes.h"

namespace paramo {
namespace v1 {
class StoredSnapshots;
class StoredSnapshots_Entry;
}  // namespace v1

class SnapshotHistory {
 public:
  static constexpr const char* kKey = "snapshots";

  explicit SnapshotHistory(Changes& changes) : changes_(changes) {}

  absl::Status Load(const std::string& value);  // DATA_LOSS
  void Add(const v1::StoredSnapshots_Entry& entry);
  v1::StoredSnapshots Read() const;

 private:
  Changes& changes_;
  std::string stored_;
};

}  // namespace paramo
