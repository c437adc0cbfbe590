// An array with an element for each row, which grows without a long pause.
#pragma once

#include <cstddef>
#include <type_traits>

namespace paramo {

// Zeroed memory. From 1 MiB on it is a mapping of its own, so that growing
// neither copies nor clears it. Threads: one at a time.
class ZeroedBytes {
 public:
  ZeroedBytes() = default;
  ~ZeroedBytes();
  ZeroedBytes(const ZeroedBytes&) = delete;
  ZeroedBytes& operator=(const ZeroedBytes&) = delete;

  void* data() const { return data_; }
  size_t size() const { return size_; }
  // Keeps the contents, but may move them. Needs bytes > size().
  void GrowTo(size_t bytes);
  // The same for 0 < bytes < size().
  void ShrinkTo(size_t bytes);

 private:
  void* data_ = nullptr;
  size_t size_ = 0;
};

// New elements consist of zero bytes.
template <typename T>
class ZeroedArray {
  static_assert(std::is_trivially_copyable_v<T>);

 public:
  size_t size() const { return bytes_.size() / sizeof(T); }
  size_t bytes() const { return bytes_.size(); }
  T& operator[](size_t i) { return static_cast<T*>(bytes_.data())[i]; }
  const T& operator[](size_t i) const {
    return static_cast<const T*>(bytes_.data())[i];
  }

  // Makes size() at least `count`. It adds only an eighth, because doubling
  // would waste much of a memory budget.
  void Cover(size_t count) {
    if (count > size()) bytes_.GrowTo((count + count / 8) * sizeof(T));
  }

  // Drops the elements from `count` on, if they are many and all zero.
  void TrimZeros(size_t count) {
    if (count + count / 2 + 1024 > size()) return;
    for (size_t i = count; i < size(); ++i) {
      if ((*this)[i] != T{}) return;
    }
    bytes_.ShrinkTo((count + 1) * sizeof(T));
  }

 private:
  ZeroedBytes bytes_;
};

}  // namespace paramo
