// Decides how a server's memory is divided. It does no I/O and takes no lock.
// docs/internals/storage.md explains the figures.
//
//   limit     -> bounds of buffers    BufferPlan
//   limit     -> capacity for rows    MemoryPlan, CapacityPolicy
//   use       -> weight of one pool   FadingOf, PoolWeight
//   capacity  -> indexes and shares   IndexBytesToCharge, ComputeShare
//   share     -> slots of one pool    SlotsOfShare
//   slots     -> changed and kept     NeedOfFlush, RecordsToStore
#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

namespace paramo {

// Above `slow` bytes in the process, requests are admitted slowly, and above
// `critical` more slowly still.
struct AdmissionMarks {
  uint64_t slow = 0;
  uint64_t critical = 0;
};

// Upper bounds for a server's buffers, in bytes. They add up to more than the
// limit, because buffers rarely fill together. Admission enforces the sum.
struct BufferPlan {
  static BufferPlan Of(uint64_t limit);

  uint64_t held = 0;         // requests in progress, and open rounds
  uint64_t replies = 0;      // replies in progress
  uint64_t receive = 0;      // messages that are still arriving
  uint64_t log = 0;          // records that wait for the disk
  uint64_t log_segment = 0;  // a restart checks one segment at a time in memory
  uint64_t store_batch = 0;  // rows that one thread writes to the store
  uint64_t store_batches = 0;  // those of all threads
  uint64_t hints = 0;          // announcements that wait for their shard
  uint64_t free_heap = 0;      // that malloc keeps at the top of its heap
  uint64_t heap_arenas = 0;    // a count
  // The shared memory of one local client, and the number of such clients.
  uint64_t lane = 0;
  uint64_t lane_count = 0;
};

// What follows from the memory limit and the request threads, in bytes.
struct MemoryPlan {
  static MemoryPlan Of(uint64_t limit, int threads);
  // The smallest limit whose plan has `row_bytes` for rows.
  static uint64_t LimitFor(uint64_t row_bytes);

  uint64_t Percent(int percent) const { return limit / 100 * percent; }
  AdmissionMarks MarksFor(uint64_t row_bytes) const;

  uint64_t limit = 0;
  uint64_t rows = 0;       // for rows and indexes, before any measurement
  uint64_t overdraft = 0;  // by which changed rows may exceed their capacity
  uint64_t indexes = 0;    // the most that the store's indexes take
  uint64_t others = 0;     // the least that the rest of the process will take
  uint64_t sudden = 0;     // what a burst may take before rows have made room
  uint64_t level = 0;      // up to which further rows may fill the process
};

// Moves the rows' capacity towards what the rest of the process leaves.
//
// Invariants:
//   1. Beyond the plan, rows get only the memory below the plan's level that
//      nothing else has needed recently.
//   2. Above 87% of the limit, rows give up memory, down to half of the plan.
//      They get it back below 85%.
//   3. Rows give up memory no faster than they are evicted, so a smaller
//      capacity alone never overcommits them.
class CapacityPolicy {
 public:
  static constexpr int kStepsPerSecond = 5;

  struct Reading {
    uint64_t process = 0;   // all memory in use
    uint64_t rows = 0;      // RowMemory::used
    uint64_t reserved = 0;  // the part of `rows` that is not allocated
    uint64_t sessions = 0;
    uint64_t capacity = 0;
  };

  explicit CapacityPolicy(const MemoryPlan& plan) : plan_(plan) {}

  // Whether free memory should go back to the kernel before the next step.
  bool WantsRelease(const Reading& now) const;
  // Returns the next capacity.
  uint64_t Step(const Reading& now);
  uint64_t capacity_min() const;

 private:
  const MemoryPlan plan_;
  uint64_t others_peak_ = 0;  // the recent peak of all memory but the rows'
};

// The memory that is set aside for the store's indexes. They take `actual`, and
// would take `needed` with the most outdated rows that merges allow. Charging
// that much from the start keeps outdated rows from displacing current ones.
uint64_t IndexBytesToCharge(const MemoryPlan& plan, uint64_t actual,
                            uint64_t needed);

// The factor by which earlier use fades in a second in which the server used
// `used_bytes` of records. Use is halved in 10 s, or in the time in which the
// server uses half of its `capacity` if that is longer. A pause or a trickle of
// requests therefore takes no memory from any pool.
double FadingOf(uint64_t used_bytes, uint64_t capacity);

// The weight of one pool in the division of the capacity, from 1 to kFull:
//
//   kFull * min(1, max(4 * keys / keys of the busiest pool, keys / records))
//
// where `keys` is the faded count of the keys that were pulled or pushed.
//
// Invariants:
//   1. Pools with similar use have the full weight, and so equal shares.
//   2. A weight starts full, rises at once, and falls no faster than use fades.
//   3. A small change of the use changes no weight, and so evicts no rows.
class PoolWeight {
 public:
  static constexpr uint32_t kFull = 256;

  // Both are called once a second: Count for all pools, and then Weigh.
  void Count(uint64_t keys, double fading) {
    keys_ = keys_ * fading + static_cast<double>(keys);
    held_ *= fading;
  }
  struct Pool {
    uint64_t records = 0;  // including evicted ones
    uint64_t demand = 0;   // their bytes
  };
  void Weigh(Pool pool, double busiest_keys);

  double keys() const { return keys_; }
  uint32_t value() const { return value_; }
  bool is_idle() const { return value_ <= kFull / 16; }

 private:
  double keys_ = 0;
  double held_ = kFull;  // the faded peak of the formula
  uint32_t value_ = kFull;
};

// Divides `room` by weighted max-min fairness, and returns the share of a pool
// with the full weight. A pool stays whole if its demand is at most
// ShareOfWeight. kUnlimited if all demands fit.
struct PoolClaim {
  uint64_t demand = 0;  // bytes
  uint32_t weight = PoolWeight::kFull;
};
uint64_t ComputeShare(std::vector<PoolClaim> claims, uint64_t room);
uint64_t ShareOfWeight(uint64_t full_share, uint32_t weight);

// Rounds a share to slots that fill their blocks, which are `below` or `above`.
// Pools with consecutive serial numbers round differently, so that the sum of
// their slots stays the sum of their shares.
struct SlotChoice {
  uint64_t share = 0;
  uint64_t below = 0;
  uint64_t above = 0;
};
uint64_t SlotsOfShare(SlotChoice choice, uint64_t serial);

// The number of records that a pool with `slots` keeps between two steps. The
// other slots take the rows that arrive, so that a step allocates no block.
constexpr uint64_t RecordsOfSlots(uint64_t slots) { return slots - slots / 32; }

// Announced rows take at most half of a budget, and so do the rows that await
// a push. Eviction can therefore always reach the budget.
constexpr uint64_t KeptRecordsMax(uint64_t budget) { return budget / 2; }

// A pool that evicts, in records.
struct PoolState {
  uint64_t budget = 0;
  uint64_t size = 0;
  uint64_t dirty = 0;
  uint64_t in_flush = 0;
  uint64_t kept = 0;  // for a coming step
};

// An urgent pool starts a flush, and all pools that are due join it. Flushes
// are therefore few, and each pool adds a run of at least a quarter of its
// size.
enum class FlushNeed { kNone, kDue, kUrgent };
FlushNeed NeedOfFlush(const PoolState& pool);

// How many dirty records a flush should take now, so that they can be evicted.
// While the server `takes_memory_back`, every shard needs its turn soon.
uint64_t RecordsToStore(const PoolState& pool, bool takes_memory_back);

}  // namespace paramo
