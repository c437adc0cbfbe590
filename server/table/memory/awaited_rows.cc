#include "server/table/memory/awaited_rows.h"

#include <utility>

namespace paramo {

void AwaitedRows::SetLimit(size_t rows) {
  added_max_ = rows / 2;
  while (newer_ > added_max_ || older_ > added_max_) DropOlder();
}

void AwaitedRows::Add(uint32_t row) {
  if (added_max_ == 0 || Contains(row)) return;
  if (added_ >= added_max_) DropOlder();
  words_.Cover(row / 64 + 1);
  words_[row / 64].newer |= BitOf(row);
  ++newer_;
  ++added_;
}

void AwaitedRows::DropOlder() {
  for (size_t i = 0; i < words_.size(); ++i) {
    words_[i].older = std::exchange(words_[i].newer, 0);
  }
  older_ = std::exchange(newer_, 0);
  added_ = 0;
}

}  // namespace paramo
