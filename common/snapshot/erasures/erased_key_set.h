// The keys whose rows a reader of a snapshot must leave out.
#pragma once

#include <cstdint>
#include <memory>
#include <vector>

namespace paramo::erasure {

// Copies share the hashes, which take 8 bytes for each key.
// Threads: any for the const methods.
class ErasedKeySet {
 public:
  bool empty() const { return parts_.empty(); }
  // Cost: one hash and one binary search for each log and cluster.
  bool Contains(uint64_t key) const;

  // `hashes` are those of HashKey, in any order.
  void Add(uint64_t cluster_id, std::vector<uint64_t> hashes);
  // Shares the hashes of `other`.
  void Include(const ErasedKeySet& other);

  // Equal sets that were built in another order may differ.
  friend bool operator==(const ErasedKeySet&, const ErasedKeySet&) = default;

 private:
  struct Part {
    uint64_t cluster_id = 0;
    // Ascending and distinct. Shared by the copies of the set.
    std::shared_ptr<const std::vector<uint64_t>> hashes;

    bool operator==(const Part& other) const {
      return cluster_id == other.cluster_id &&
             (hashes == other.hashes || *hashes == *other.hashes);
    }
  };

  std::vector<Part> parts_;
};

}  // namespace paramo::erasure
