#include "client/collective/undo_log.h"

#include <hwy/cache_control.h>

#include <algorithm>
#include <cstdint>

#include "common/base/simd.h"

namespace paramo::collective {

UndoLog::~UndoLog() { hwy::FlushStream(); }

// The copy is rarely read, so it is written past the cache.
void UndoLog::Save(std::span<const std::byte> part) {
  const auto copy = storage_.subspan(part.data() - data_.data(), part.size());
  saved_.push_back(copy);
  const auto* from = reinterpret_cast<const uint8_t*>(part.data());
  auto* to = reinterpret_cast<uint8_t*>(copy.data());
  const hn::ScalableTag<uint8_t> tag;
  const size_t lanes = hn::Lanes(tag);
  size_t done = std::min(part.size(), -reinterpret_cast<uintptr_t>(to) % lanes);
  std::copy_n(from, done, to);
  for (; done + lanes <= part.size(); done += lanes) {
    hn::Stream(hn::LoadU(tag, from + done), tag, to + done);
  }
  std::copy(from + done, from + part.size(), to + done);
}

void UndoLog::Restore() {
  for (const std::span<std::byte> copy : saved_) {
    std::ranges::copy(copy, data_.data() + (copy.data() - storage_.data()));
  }
}

}  // namespace paramo::collective
