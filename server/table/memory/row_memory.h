// Counts the memory of a server's table shards, and tells them their share.
#pragma once

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <list>

#include "common/base/mutex.h"
#include "common/base/resources.h"
#include "server/table/load_gate.h"
#include "server/table/memory/memory_policy.h"

namespace paramo {

// What some table shards take if the server's limit evicts none of their rows.
struct MemoryNeed {
  uint64_t rows = 0;
  uint64_t fixed = 0;  // not evictable

  MemoryNeed& operator+=(const MemoryNeed& other) {
    rows += other.rows;
    fixed += other.fixed;
    return *this;
  }
  // The RowMemory::planned() that holds them and is not exhausted() by them.
  uint64_t planned() const { return std::max(rows + fixed, fixed / 3 * 4); }
};

// memory_policy.h decides the share. This class only accounts; each shard
// evicts its own rows when generation() changes.
//
// Owned by the server; outlives its tables. Threads: any.
class RowMemory {
 public:
  // Of one table shard, in bytes.
  struct Usage {
    uint64_t rows = 0;      // the blocks of its rows, and their index
    uint64_t demand = 0;    // the same without the server's limit
    uint64_t overhead = 0;  // not evictable, such as the indexes of the store
    uint64_t reserved = 0;  // the part of the overhead that is not allocated
    uint64_t surplus = 0;   // the part of the demand that deletions have freed
    uint64_t records = 0;   // a count: those that make up the demand
  };

  // Counts one table shard for as long as it exists.
  class Account {
   public:
    // `keys_used` counts the keys that are pulled or pushed, and outlives the
    // account. Without it, the account keeps the full weight.
    explicit Account(RowMemory& memory,
                     const std::atomic<uint64_t>* keys_used = nullptr);
    ~Account();
    Account(const Account&) = delete;
    Account& operator=(const Account&) = delete;

    void Set(const Usage& usage);
    // Counts the server's accounts in the order of their creation.
    uint64_t serial() const { return serial_; }
    // Bytes of rows that the table shard may keep; kUnlimited while all fit.
    uint64_t share() const { return ShareOfWeight(memory_.share(), weight_); }

   private:
    friend class RowMemory;

    RowMemory& memory_;
    const std::atomic<uint64_t>* const keys_used_;
    std::list<Account*>::iterator place_;
    uint64_t serial_ = 0;

    // Guarded by the memory's mutex.
    Usage usage_;
    uint64_t keys_counted_ = 0;
    uint64_t new_keys_ = 0;  // in the last second
    PoolWeight use_;

    // A copy of use_.value() for readers without the mutex.
    std::atomic<uint32_t> weight_{PoolWeight::kFull};
  };

  // `overdraft`: the bytes by which rows may exceed the capacity while they
  // wait for the store.
  RowMemory(uint64_t planned, uint64_t overdraft)
      : planned_(planned),
        overdraft_(overdraft),
        reads_(overdraft / 4),
        pushes_(overdraft / 4),
        capacity_(planned) {}
  explicit RowMemory(uint64_t planned) : RowMemory(planned, planned / 2) {}

  // Eviction starts at capacity(), which follows what the rest of the server
  // needs. Fixed limits derive from planned().
  uint64_t capacity() const { return capacity_; }
  uint64_t planned() const { return planned_; }
  void SetCapacity(uint64_t capacity);
  uint64_t overdraft() const { return overdraft_; }

  // Weighs the accounts by their recent use. Must be called once a second.
  // Cost: visits every account.
  void WeighUse();

  uint64_t used() const { return used_; }
  uint64_t overhead() const { return overhead_; }  // part of used()
  uint64_t reserved() const { return reserved_; }  // part of overhead()
  // The demand of the accounts that are not idle. Cost: visits every account.
  uint64_t SumActiveDemand() const;
  // The share of an account with the full weight; kUnlimited while all fit.
  uint64_t share() const { return share_; }
  uint64_t generation() const { return generation_; }

  // How close the server is to overcommitted(), from 0 to 1.
  double pressure() const {
    const double over =
        static_cast<double>(excess()) / static_cast<double>(overdraft_);
    return std::clamp((over - 0.2) / 0.3, 0.0, 1.0);
  }

  // Changed rows must reach the store before more are admitted.
  bool overcommitted() const { return excess() > overdraft_ / 2; }
  // No shard may change rows until other changed rows have reached the store.
  bool saturated() const {
    return shards_storing_ > 0 && excess() > overdraft_;
  }
  // Counts the shards that will release memory once their rows are stored.
  void AddShardsStoring(int count) { shards_storing_ += count; }
  // Eviction cannot make room for more rows.
  bool exhausted() const { return fixed_ > planned_ / 4 * 3; }
  // Steps that are under way may still add rows, although it is exhausted().
  bool has_room_for_steps() const { return fixed_ <= planned_ / 8 * 7; }

  // The most that one use of memory outside the budgets should take.
  uint64_t burst_bytes() const { return std::min(planned_ / 4, overdraft_); }

  // Evicted rows are loaded on top of the capacity, through one of two gates. A
  // ticket of the first is held only while the disk is read. A push holds its
  // ticket until it is applied, which may need the first gate on any replica.
  LoadGate& read_gate() { return reads_; }
  LoadGate& push_gate() { return pushes_; }
  // The most that one request may load on one shard. Current clients ask for at
  // most 16 MiB.
  uint64_t load_bytes_max() const {
    return std::max(burst_bytes(), uint64_t{32} << 20);
  }

 private:
  // Rows keep an eighth even after a restart with too low a limit.
  uint64_t overhead_max() const { return capacity_ / 8 * 7; }
  // The bytes above the capacity that a flush could release.
  uint64_t excess() const {
    const uint64_t used = used_;
    const uint64_t overhead = overhead_;
    const uint64_t stuck = overhead - std::min(overhead, overhead_max());
    return used - std::min(used, capacity_ + stuck);
  }
  void Divide() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  const uint64_t planned_;
  const uint64_t overdraft_;
  LoadGate reads_;
  LoadGate pushes_;
  std::atomic<int> shards_storing_{0};  // sequentially consistent

  mutable Mutex mu_;
  std::list<Account*> accounts_ ABSL_GUARDED_BY(mu_);
  uint64_t demand_ ABSL_GUARDED_BY(mu_) = 0;
  uint64_t drift_ ABSL_GUARDED_BY(mu_) = 0;  // bytes changed since Divide
  uint64_t accounts_made_ ABSL_GUARDED_BY(mu_) = 0;

  // Written under mu_ and read without it, sequentially consistent: a reader
  // that sees a generation also sees its share.
  std::atomic<uint64_t> capacity_;
  std::atomic<uint64_t> used_{0};
  std::atomic<uint64_t> overhead_{0};
  std::atomic<uint64_t> reserved_{0};
  std::atomic<uint64_t> fixed_{0};  // overhead_ - reserved_
  std::atomic<uint64_t> share_{kUnlimited};
  std::atomic<uint64_t> generation_{0};
};

}  // namespace paramo
