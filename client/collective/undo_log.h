// Saves parts of a buffer, so that a failed in-place call can restore them.
#pragma once

#include <cstddef>
#include <span>
#include <vector>

namespace paramo::collective {

class UndoLog {
 public:
  // Borrows both spans, which have the same size.
  UndoLog(std::span<std::byte> data, std::span<std::byte> storage)
      : data_(data), storage_(storage) {}
  ~UndoLog();

  // `part` lies in `data` and has not been changed yet.
  void Save(std::span<const std::byte> part);
  void Restore();

 private:
  const std::span<std::byte> data_;
  const std::span<std::byte> storage_;
  std::vector<std::span<std::byte>> saved_;  // in storage_
};

}  // namespace paramo::collective
