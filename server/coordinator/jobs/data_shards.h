// Who reads which part of a job's data. A pure state machine; shards here are
// data shards, runs of consecutive batches of an epoch's order.
//
//   g = epoch x shards_per_epoch + i,  i in [0, shards_per_epoch)
//   shards_per_epoch = ceil(ceil(examples / batch) / batches_per_shard)
//
// A free plan hands shards out in order, first come, first served. An owned
// plan gives shard g to rank g mod workers, and to another rank only while
// that owner is gone, so that an undisturbed run reads the same every time.
// A free plan in shares also prefers that owner, since another rank must first
// load the data. It lets a rank take over shards that have fallen well behind
// its own, and those of a rank that is gone once it has none of its own left.
//
// In a job with rounds a batch counts only once its round has closed. Readers
// report the step of a lease's batches before they end that step, so the
// position at any round boundary is known even if a reader is killed.
#pragma once

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "common/base/ids.h"

namespace paramo {
namespace v1 {
class StoredDataShards;
}

struct DataPlan {
  uint32_t workers = 1;
  uint32_t epochs = 1;
  uint64_t examples = 1;  // of one epoch
  uint32_t batch = 1;
  uint32_t batches_per_shard = 1;
  bool owned = false;
  bool in_shares = false;

  uint64_t BatchesPerEpoch() const;
  uint64_t ShardsPerEpoch() const;
  uint64_t Shards() const { return ShardsPerEpoch() * epochs; }
  // The last shard of an epoch may be short.
  uint32_t BatchesOf(uint64_t shard) const;
};

// Where the reader of a shard stands.
struct DataPlace {
  uint64_t shard = 0;
  uint32_t batches_done = 0;  // resumed after this many
  bool finished = false;
  WorkerClock end_clock = 0;  // after the step of its last batch; 0 = unknown
};

// Invariant: every shard is in exactly one place: not handed out yet, leased
// to one worker, returned by a dead one, or finished.
class DataShards {
 public:
  explicit DataShards(const DataPlan& plan);

  // Whether a rank has no live worker, so that others may take its shards.
  // May be null if every rank has one.
  using IsGone = std::function<bool(WorkerId)>;

  // Takes in what `worker` says of its leases. Places of shards it does not
  // hold are ignored: they repeat a report whose answer was lost.
  // Errors: INVALID_ARGUMENT  more batches done than the shard has
  absl::Status Report(WorkerId worker, const std::vector<DataPlace>& places);

  // Leases of `worker` that it did not name in `named`, because the answer
  // that gave them was lost, and new ones, so that it holds `want` in all as
  // far as there are any. Lowest shards first.
  std::vector<DataPlace> Lease(WorkerId worker,
                               const std::vector<DataPlace>& named, size_t want,
                               const IsGone& is_gone);

  // The worker is gone: what it held goes back, at the last place reported.
  // Leases with an end clock stay until Rewind.
  void Return(WorkerId worker);

  // Returns the worker's leases that have an end clock, each at the first batch
  // that is not part of a round below `first_without`.
  void Rewind(WorkerId worker, WorkerClock first_without);

  // Releases the finished leases whose rounds are all below `open_round`.
  void Confirm(WorkerClock open_round);

  // The clock that workers without data must reach; it only grows.
  WorkerClock clock() const { return clock_; }
  void RaiseClock(WorkerClock clock) { clock_ = std::max(clock_, clock); }

  // The workers that hold a lease.
  const std::set<WorkerId>& holders() const { return holders_; }

  // Nothing is left for `worker` to ask for: every unfinished shard is leased
  // to itself. What others hold may still come back, should they die.
  bool Exhausted(WorkerId worker) const;

  // False for a job without data.
  bool AllFinished() const {
    return finished_ > 0 && finished_ == plan_.Shards();
  }
  // Whether any batch is done, not counting those of current leases.
  bool HasProgress() const;
  uint64_t finished() const { return finished_; }
  // Batches that may have been read twice because their reader died: those of
  // its leases beyond the last place reported. An upper bound, since what the
  // dead had really read is unknown.
  uint64_t batches_repeated() const { return batches_repeated_; }

  std::string Serialise() const;
  absl::Status Load(absl::string_view bytes);

 private:
  struct Held {
    uint32_t batches_done;
    uint32_t first_batch;  // batches_done when it was leased
    WorkerClock end_clock = 0;
    bool finished = false;  // read, but its last round may still be open
  };

  // By worker, then by shard.
  using Leases = std::map<std::pair<WorkerId, uint64_t>, Held>;

  // The leases of a worker lie between its first and that of the next rank.
  Leases::iterator FirstOf(WorkerId worker) {
    return leased_.lower_bound({worker, 0});
  }
  void Hold(WorkerId worker, uint64_t shard, const Held& held);
  Leases::iterator Release(Leases::iterator lease);  // returns the next one
  WorkerId OwnerOf(uint64_t shard) const;
  bool MayTake(WorkerId worker, uint64_t shard, const IsGone& is_gone) const;
  // The lowest shard that `worker` may take; false when there is none.
  bool TakeLowest(WorkerId worker, const IsGone& is_gone, DataPlace& taken);
  size_t HeldBy(WorkerId worker) const;
  void LimitUnconfirmed(WorkerId worker);

  DataPlan plan_;
  std::vector<uint64_t> next_;  // per owner: first shard never handed out
  Leases leased_;
  std::set<WorkerId> holders_;             // of leased_
  std::map<uint64_t, uint32_t> returned_;  // shard -> batches done
  uint64_t finished_ = 0;
  uint64_t batches_repeated_ = 0;
  WorkerClock clock_ = 0;
};

}  // namespace paramo
