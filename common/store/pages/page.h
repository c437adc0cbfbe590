// A page holds consecutive records of a run and is one value in RocksDB. See
// docs/formats/data_dir.md.
//
//   | record | record | ... | end offset u32 | ... | count u32 |
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/base/ids.h"

namespace paramo {

// Threads: one at a time.
class PageBuilder {
 public:
  bool empty() const { return ends_.empty(); }

  // The size of the finished page if a record of `bytes` were added.
  size_t SizeWith(size_t bytes) const {
    return bytes_.size() + bytes + (ends_.size() + 2) * sizeof(uint32_t);
  }

  // Keys must ascend.
  void Add(absl::string_view record) {
    bytes_.append(record.data(), record.size());
    ends_.push_back(static_cast<uint32_t>(bytes_.size()));
  }

  // The result is valid until Clear.
  absl::string_view Finish();
  void Clear();

 private:
  std::string bytes_;
  std::vector<uint32_t> ends_;
};

// Borrows the bytes of a page.
class PageView {
 public:
  PageView() = default;  // has no records

  // Errors: DATA_LOSS  no records, a bad offset, or keys that do not ascend
  static absl::StatusOr<PageView> Parse(absl::string_view bytes);

  size_t size() const { return size_; }
  absl::string_view operator[](size_t index) const;

  // The index of the first record whose key is at least `key`, or size().
  size_t LowerBound(Key key) const;
  std::optional<absl::string_view> Find(Key key) const;

 private:
  uint32_t EndOf(size_t index) const;

  const char* records_ = nullptr;
  const char* ends_ = nullptr;
  size_t size_ = 0;
};

}  // namespace paramo
