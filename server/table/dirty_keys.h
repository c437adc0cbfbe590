// Changes that the store lacks and that no row's dirty bit records: deleted
// rows and pending keys.
#pragma once

#include <cstddef>
#include <vector>

#include "absl/container/flat_hash_set.h"
#include "common/base/ids.h"

namespace paramo {

// A sweep visits the keys that were added before it began. They are kept until
// its state is stored, so a failed sweep loses none. Threads: one at a time.
class DirtyKeys {
 public:
  void Add(Key key) { added_.insert(key); }

  void BeginSweep() {
    added_.insert(swept_.begin(), swept_.end());
    swept_.assign(added_.begin(), added_.end());
    added_.clear();
    deferred_.clear();
    next_ = 0;
  }
  bool done() const { return next_ == swept_.size(); }
  Key Next() { return swept_[next_++]; }
  // Leaves the key for the end of the sweep.
  void Defer(Key key) { deferred_.push_back(key); }
  const std::vector<Key>& deferred() const { return deferred_; }
  void SweepStored() {
    swept_ = std::vector<Key>();
    deferred_ = std::vector<Key>();
    next_ = 0;
  }

  size_t bytes() const {
    return (added_.capacity() + swept_.capacity() + deferred_.capacity()) *
           sizeof(Key);
  }

 private:
  absl::flat_hash_set<Key> added_;
  std::vector<Key> swept_;
  size_t next_ = 0;
  std::vector<Key> deferred_;
};

}  // namespace paramo
