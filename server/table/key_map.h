// A hash map from row keys that can grow and be scanned in small steps.
#pragma once

#include <cstddef>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "absl/functional/function_ref.h"
#include "common/base/ids.h"
#include "common/base/random.h"

namespace paramo {

// Rehashing one part holds the strand for 1/64 of the time of a whole rehash.
inline constexpr size_t kKeyMapParts = 64;

// Threads: one at a time.
template <typename Value>
class KeyMap {
 public:
  size_t size() const { return size_; }
  // Null if absent. Valid until the next change.
  const Value* Find(Key key) const {
    if (size_ == 0) return nullptr;
    const Part& part = PartOf(key);
    const auto found = part.find(key);
    return found == part.end() ? nullptr : &found->second;
  }
  [[gnu::always_inline]] void Prefetch(Key key) const {
    if (!parts_.empty()) PartOf(key).prefetch(key);
  }
  // Inserts or replaces.
  void Insert(Key key, Value value) {
    if (parts_.empty()) parts_.resize(kKeyMapParts);
    size_ += PartOf(key).insert_or_assign(key, value).second ? 1 : 0;
  }
  // False if the key was absent.
  bool Erase(Key key) {
    if (size_ == 0) return false;
    Part& part = PartOf(key);
    if (part.erase(key) == 0) return false;
    --size_;
    // Deleting rows must free memory on a server that has run out of it.
    if (part.capacity() > 8 * (part.size() + 16)) part.rehash(0);
    return true;
  }
  void ForEach(absl::FunctionRef<void(Key)> visit) const {
    for (const Part& part : parts_) {
      for (const auto& [key, value] : part) visit(key);
    }
  }
  // Calls visit(key, value) for one of the kKeyMapParts parts.
  template <typename Visit>
  void ForEachIn(size_t part, Visit visit) const {
    if (size_ == 0) return;
    for (const auto& [key, value] : parts_[part]) visit(key, value);
  }
  size_t bytes() const {
    size_t slots = 0;
    for (const Part& part : parts_) slots += part.capacity();
    return slots * (sizeof(typename Part::value_type) + 1);  // a control byte
  }

 private:
  using Part = absl::flat_hash_map<Key, Value>;

  Part& PartOf(Key key) { return parts_[Mix64(key) % kKeyMapParts]; }
  const Part& PartOf(Key key) const {
    return parts_[Mix64(key) % kKeyMapParts];
  }

  std::vector<Part> parts_;  // empty until the first Insert
  size_t size_ = 0;
};

}  // namespace paramo
