// The rows of a pool that a step has pulled and not pushed yet. Eviction skips
// them, because the push would have to read them again.
#pragma once

#include <cstddef>
#include <cstdint>

#include "server/table/memory/zeroed_array.h"

namespace paramo {

// Some pulls are never followed by a push, so rows also leave in the order of
// their arrival: a row stays for at least half of the limit's further rows.
// Threads: one at a time.
class AwaitedRows {
 public:
  size_t size() const { return newer_ + older_; }
  size_t bytes() const { return words_.bytes(); }

  // The most rows at a time. It is 0 at first.
  void SetLimit(size_t rows);

  void Add(uint32_t row);
  void Remove(uint32_t row) {
    if (size() == 0 || !Contains(row)) return;
    Word& word = words_[row / 64];
    --((word.newer & BitOf(row)) != 0 ? newer_ : older_);
    word.newer &= ~BitOf(row);
    word.older &= ~BitOf(row);
  }

  bool Contains(uint32_t row) const {
    return (BitsAt(row / 64) & BitOf(row)) != 0;
  }
  // One bit for each of the rows from 64 * `word` on.
  uint64_t BitsAt(size_t word) const {
    return word < words_.size() ? words_[word].newer | words_[word].older : 0;
  }

 private:
  struct Word {
    uint64_t newer;
    uint64_t older;
  };
  static uint64_t BitOf(uint32_t row) { return uint64_t{1} << (row % 64); }

  void DropOlder();

  ZeroedArray<Word> words_;
  size_t newer_ = 0;  // rows in each generation
  size_t older_ = 0;
  size_t added_ = 0;  // since the newer generation began
  size_t added_max_ = 0;
};

}  // namespace paramo
