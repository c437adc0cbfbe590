// Keeps records of a table in memory while a request needs them.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <utility>
#include <vector>

#include "server/table/memory/zeroed_array.h"

namespace paramo {

// How many hold each row, by row number. Outlives the table if pins do.
using PinCounts = ZeroedArray<uint32_t>;

// Made by TableShard::Pin. Threads: the shard's strand.
class RowPins {
 public:
  // The pins in one RowPool.
  class Set {
   public:
    Set() = default;
    explicit Set(std::shared_ptr<PinCounts> counts)
        : counts_(std::move(counts)) {}
    Set(Set&& other) noexcept = default;
    Set& operator=(Set&& other) noexcept {
      Release();
      counts_ = std::move(other.counts_);
      rows_ = std::move(other.rows_);
      return *this;
    }
    ~Set() { Release(); }

    void Reserve(size_t rows) { rows_.reserve(rows); }
    void Add(uint32_t row) {
      ++(*counts_)[row];
      rows_.push_back(row);
    }
    void Add(Set&& more) {
      if (rows_.empty()) {
        *this = std::move(more);
        return;
      }
      rows_.insert(rows_.end(), more.rows_.begin(), more.rows_.end());
      more.counts_.reset();
    }
    void Release() {
      if (counts_ == nullptr) return;
      for (const uint32_t row : rows_) --(*counts_)[row];
      counts_.reset();
      rows_.clear();
    }
    size_t size() const { return rows_.size(); }

   private:
    std::shared_ptr<PinCounts> counts_;  // null: holds nothing
    std::vector<uint32_t> rows_;
  };

  RowPins() = default;
  RowPins(Set rows, Set stubs)
      : rows_(std::move(rows)), stubs_(std::move(stubs)) {}

  void Release() {
    rows_.Release();
    stubs_.Release();
  }

  // Of the same table, or of none.
  void Add(RowPins&& more) {
    rows_.Add(std::move(more.rows_));
    stubs_.Add(std::move(more.stubs_));
  }

  // Stubs do not count, because a row may replace one and is then not pinned.
  size_t size() const { return rows_.size(); }

 private:
  Set rows_;
  Set stubs_;
};

}  // namespace paramo
