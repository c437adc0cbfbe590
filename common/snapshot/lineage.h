// Tells a cluster's own snapshots from those of a copy of the cluster.
#pragma once

#include <cstdint>
#include <map>
#include <vector>

#include "absl/time/time.h"

namespace paramo {
namespace v1 {
class Manifest;
class PendingSnapshot;
}  // namespace v1

// The snapshot attempts that a cluster has begun, up to its newest one. A copy
// of the cluster has the same `cluster_id` and the same earlier attempts, but
// continues under another writer. See StoredLineage in snapshot.proto.
struct Lineage {
  uint64_t cluster_id = 0;
  uint64_t writer_id = 0;                      // of the newest attempt
  std::map<uint64_t, uint64_t> last_sequence;  // by writer id
  // Snapshots of release 0.2.0 name no writer. They count if they are older.
  absl::Time since;
  std::vector<uint64_t> writers = {};  // their ids, oldest first

  // Of the newest attempt.
  uint64_t sequence() const { return last_sequence.at(writer_id); }

  bool Contains(const v1::Manifest& manifest) const;
  bool Contains(const v1::PendingSnapshot& pending) const;

  // Orders two snapshots of the lineage by their attempts, whatever their
  // dates.
  bool IsNewer(const v1::Manifest& a, const v1::Manifest& b) const;
};

}  // namespace paramo
