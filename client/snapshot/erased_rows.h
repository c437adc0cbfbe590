// Keeps the rows of erased keys out of whatever is loaded from a snapshot.
// See docs/internals/restore.md.
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"

namespace paramo {
namespace v1 {
class Manifest;
}  // namespace v1

namespace client {

// Returns what the coordinator stores in place of an erased key.
uint64_t HashErasedKey(uint64_t cluster_id, uint64_t key);

// Threads: any.
class ErasedKeySet {
 public:
  ErasedKeySet() = default;
  ErasedKeySet(uint64_t cluster_id, std::vector<uint64_t> hashes);

  bool Contains(uint64_t key) const;
  bool empty() const { return hashes_.empty(); }

  friend bool operator==(const ErasedKeySet& a, const ErasedKeySet& b) {
    return a.hashes_ == b.hashes_;
  }

 private:
  uint64_t cluster_id_ = 0;
  std::vector<uint64_t> hashes_;  // ascending and distinct
};

// By a table's name in the snapshot, the name under which it will be used.
using FinalNames = std::map<std::string, std::string>;

// The erasures that one load must repeat. An erasure applies to a table of the
// snapshot if it followed the cut, and named that table's id, its stored name
// or the name that it gets.
class ErasedRows {
 public:
  // `stored` is the manifest as the store has it. `cluster` outlives this.
  ErasedRows(Cluster& cluster, const v1::Manifest& stored,
             const FinalNames& final_names);

  // Returns the keys of each table of `loaded`, which is a part of the stored
  // manifest, possibly with other names.
  // Errors: FAILED_PRECONDITION  the cluster no longer has all of those keys
  //         those of the coordinator
  absl::StatusOr<std::vector<ErasedKeySet>> Fetch(
      const v1::Manifest& loaded) const;

 private:
  Cluster& cluster_;
  std::map<uint32_t, std::vector<std::string>> names_;  // by ManifestTable.id
};

// Cost: lists all keys of the table, unless `erased` is empty.
absl::Status DeleteErasedRows(Cluster& cluster, const Table& table,
                              const ErasedKeySet& erased);

}  // namespace client
}  // namespace paramo
