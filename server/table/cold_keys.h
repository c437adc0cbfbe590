// Which rows of a table only the store has, and where in the spill file they
// are too. Exact, so that a key that is not here was never pushed: it needs no
// look into the store, and a row that the store does not give back is known to
// be lost. About 26 bytes per row.
#pragma once

#include <cstddef>
#include <cstdint>
#include <utility>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "absl/functional/function_ref.h"
#include "common/base/ids.h"
#include "common/base/random.h"
#include "server/store/row_spill.h"

namespace paramo {

// In parts, so that the growth of one of them, which moves it whole, holds the
// strand for 1/64 of the time. Threads: one at a time.
class ColdKeys {
 public:
  size_t size() const { return size_; }
  // Null: it is not here. Valid until the next change.
  const SpillPlace* Find(Key key) const {
    if (size_ == 0) return nullptr;
    const Part& part = PartOf(key);
    const auto found = part.find(key);
    return found == part.end() ? nullptr : &found->second;
  }
  [[gnu::always_inline]] void Prefetch(Key key) const {
    if (!parts_.empty()) PartOf(key).prefetch(key);
  }
  void Insert(Key key, SpillPlace place) {
    if (parts_.empty()) parts_.resize(kParts);
    size_ += PartOf(key).insert_or_assign(key, place).second ? 1 : 0;
  }
  // False: it was not here.
  bool Erase(Key key) {
    const bool erased = size_ > 0 && PartOf(key).erase(key) > 0;
    size_ -= erased ? 1 : 0;
    return erased;
  }
  void ForEach(absl::FunctionRef<void(Key)> visit) const {
    for (const Part& part : parts_) {
      for (const auto& [key, place] : part) visit(key);
    }
  }
  size_t bytes() const {
    size_t slots = 0;
    for (const Part& part : parts_) slots += part.capacity();
    return slots * (sizeof(Part::value_type) + 1);  // a byte of the hash
  }

 private:
  using Part = absl::flat_hash_map<Key, SpillPlace>;
  static constexpr size_t kParts = 64;

  Part& PartOf(Key key) { return parts_[Mix64(key) % kParts]; }
  const Part& PartOf(Key key) const { return parts_[Mix64(key) % kParts]; }

  std::vector<Part> parts_;  // none before the first Insert
  size_t size_ = 0;
};

}  // namespace paramo
