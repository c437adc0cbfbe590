// Which tables a session or a job has pushed to. A cut of some tables holds
// only those that write to them (docs/internals/snapshots.md).
#pragma once

#include <vector>

#include "absl/container/inlined_vector.h"
#include "common/base/ids.h"

namespace paramo {

namespace v1 {
class WrittenTables;
}

class ShardTables;

// Replicated state of one shard. Threads: the shard's strand.
class WrittenTables {
 public:
  // May forget the ids that `tables` no longer has, which bounds the size.
  void Add(TableId id, const ShardTables& tables);
  // Whether it may contain one of `ids`, which are sorted.
  bool MayContainAny(const std::vector<TableId>& ids) const;

  // Adds its contents to those of `proto`.
  void MergeInto(v1::WrittenTables& proto) const;
  // `saved` is null if the stored state has no such list.
  void Restore(const v1::WrittenTables* saved);

  size_t heap_bytes() const {
    return ids_.capacity() > kInlineIds ? ids_.capacity() * sizeof(TableId) : 0;
  }

 private:
  static constexpr size_t kInlineIds = 4;

  absl::InlinedVector<TableId, kInlineIds> ids_;  // sorted
  bool incomplete_ = false;
};

}  // namespace paramo
