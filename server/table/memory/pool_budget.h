// The memory budget of one RowPool, and its account with the server.
#pragma once

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <memory>

#include "common/base/resources.h"
#include "server/table/memory/row_memory.h"
#include "server/table/row_pool.h"

namespace paramo {

// Threads: one at a time.
class PoolBudget {
 public:
  explicit PoolBudget(RowPool& pool) : pool_(pool) {}

  // Bytes of records to keep in memory, or kUnlimited.
  uint64_t bytes() const { return bytes_; }

  // Bytes of slots to keep, or kUnlimited unless the server's memory limits
  // the pool.
  uint64_t slot_bytes() const { return slot_bytes_; }

  // Sets the budget to the smaller of `configured` and the pool's share of
  // `memory`. From then on the pool is counted in `memory`, which outlives it.
  // Null means that the server has no limit.
  void Update(uint64_t configured, RowMemory* memory);

  // Claims a share for records that are about to be loaded; 0 when they are.
  void Expect(uint64_t records);

  // Must be called when the number of evicted records changes, and when records
  // or slots come or go.
  void SetEvicted(uint64_t records) { evicted_ = records; }
  uint64_t evicted() const { return evicted_; }
  void NoteChange(size_t records = 1);

  // Leaves out the slots of deleted records.
  MemoryNeed EstimateNeed() const;

  // Counts keys that are pulled or pushed. The pool's share follows them.
  void NoteUse(size_t keys) {
    keys_used_.store(keys_used_.load(std::memory_order_relaxed) + keys,
                     std::memory_order_relaxed);
  }

  // Loads what bytes, evicted and NoteUse read.
  [[gnu::always_inline]] void PrefetchFields() const {
    Prefetch(&bytes_, sizeof(bytes_) + sizeof(evicted_) + sizeof(keys_used_));
  }

 private:
  uint64_t wanted_records() const;
  uint64_t demanded_records() const;
  uint64_t CountSurplusSlots() const;
  uint64_t ComputeDemand() const;
  uint64_t cost() const;
  void Report();

  RowPool& pool_;
  uint64_t configured_ = kUnlimited;
  uint64_t bytes_ = kUnlimited;
  uint64_t evicted_ = 0;
  std::atomic<uint64_t> keys_used_{0};  // RowMemory reads it on another thread
  uint64_t expected_ = 0;
  uint64_t slot_bytes_ = kUnlimited;
  RowMemory* memory_ = nullptr;
  std::unique_ptr<RowMemory::Account> account_;  // from the first record on
  size_t unreported_bytes_ = 0;
  size_t reported_block_bytes_ = 0;
};

}  // namespace paramo
