#include "server/coordinator/snapshots/history.h"

#include "paramo/v1/monitor.pb.h"

namespace paramo {

absl::Status SnapshotHistory::Load(const std::string& value) {
  if (!v1::StoredSnapshots().ParseFromString(value)) {
    return absl::DataLossError("unreadable snapshot history");
  }
  stored_ = value;
  return absl::OkStatus();
}

void SnapshotHistory::Add(const v1::StoredSnapshots::Entry& entry) {
  constexpr int kRecentMax = 10;
  v1::StoredSnapshots history = Read();
  *history.add_recent() = entry;
  if (history.recent_size() > kRecentMax) {
    history.mutable_recent()->DeleteSubrange(0, 1);
  }
  if (entry.error().empty()) history.set_newest_committed(entry.started());
  stored_ = history.SerializeAsString();
  changes_.Put(kKey, stored_);
}

v1::StoredSnapshots SnapshotHistory::Read() const {
  v1::StoredSnapshots history;
  history.ParseFromString(stored_);
  return history;
}

}  // namespace paramo
