// The client's half of exactly-once: numbers of pushes per (session, shard),
// a window of them in flight, and what the session has seen of each shard.
//
//   seq    ... 40 41 | 42  43  44  45 ... 73 | 74
//          settled     ^lowest unsettled       next; its call waits while
//                                              next >= lowest + kSessionWindow
//
// A number is given out when its push may be sent, so a push that gave up in
// the queue leaves no gap. Once given out, a number must be settled: answered
// by the server, whatever the answer. A push that gave up at its deadline
// leaves that to a filler (delivery.h).
#pragma once

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <vector>

#include "absl/status/status.h"
#include "common/base/ids.h"
#include "common/base/limits.h"

namespace paramo::client {

struct Call;
class EndedSteps;
class StepResiduals;

// One push waiting for those before it to go.
struct QueuedPush {
  std::shared_ptr<Call> call;
  uint32_t parcel = 0;
};

// A pure state machine. Threads: the owner of Delivery serialises them, but for
// TakesBulkLane.
class Session {
 public:
  Session(SessionId id, uint32_t epoch, uint32_t shard_count)
      : id_(id), epoch_(epoch), shards_(shard_count) {}

  SessionId id() const { return id_; }
  uint32_t epoch() const { return epoch_; }

  // Why no push of this session can succeed any more; OK while one can.
  const absl::Status& over() const { return over_; }
  void End(absl::Status why);

  // True when the shard's next number may be sent now.
  bool MayTake(ShardId shard) const {
    const Shard& s = shards_[shard];
    return s.next < s.lowest + kSessionWindow;
  }
  // The number's push waits to be sent.
  SeqNo Take(ShardId shard);
  // Sequence numbers taken on all shards together, mod 2^32.
  uint32_t taken() const { return taken_; }
  // The server has answered `seq`; the window may move.
  void Settle(ShardId shard, SeqNo seq);
  SeqNo lowest(ShardId shard) const { return shards_[shard].lowest; }
  bool IsSettled() const {
    return std::ranges::all_of(
        shards_, [](const Shard& shard) { return shard.lowest == shard.next; });
  }

  // Whether the coordinator says that the session's pulls wait for other
  // workers, and itself reports that. Threads: any; it orders nothing.
  bool awaits_peers() const {
    return awaits_peers_.load(std::memory_order_relaxed);
  }
  void set_awaits_peers(bool awaits) {
    awaits_peers_.store(awaits, std::memory_order_relaxed);
  }

  // Order. While a push with a number waits to be sent, or sent again, later
  // ones of its shard are kept back: the server could only hold them, and
  // enough held requests would keep the awaited one from being read at all.
  void SetUnsent(ShardId shard, SeqNo seq, bool unsent);
  bool MustFollow(ShardId shard, SeqNo seq) const;
  // Pushes kept back, by number.
  std::map<SeqNo, QueuedPush>& kept_back(ShardId shard) {
    return shards_[shard].kept_back;
  }

  // Of the open step, once it has a compressed push. Shared with its calls.
  std::shared_ptr<StepResiduals>& step() { return step_; }

  // Null except under plain bsp. Set before the first call.
  std::shared_ptr<EndedSteps>& ended_steps() { return ended_steps_; }

  // Whether its pulls can wait for other workers. Set before the first call.
  bool has_rounds() const { return has_rounds_; }
  void set_has_rounds(bool has_rounds) { has_rounds_ = has_rounds; }

  // Its large pushes that are not done. Smaller ones follow them on their
  // connections, to stay in order.
  int& large_pushes() { return large_pushes_; }

  // Calls that found a window full, in order.
  std::deque<std::shared_ptr<Call>>& queue() { return queue_; }

  // Whether some push waits for the window to move, or for one to go out.
  bool HasWaiting(ShardId shard) const {
    return !queue_.empty() || !shards_[shard].kept_back.empty();
  }

  // The newest state of the shard that an answer has shown.
  void Saw(ShardId shard, HistoryId history, Epoch epoch, Lsn lsn);
  HistoryId history(ShardId shard) const { return shards_[shard].history; }
  Epoch floor_epoch(ShardId shard) const { return shards_[shard].floor_epoch; }
  Lsn floor_lsn(ShardId shard) const { return shards_[shard].floor_lsn; }

  // Whether a push of so many bytes takes the lane of big messages. Once one
  // has, all take it: on two lanes a small push would overtake the big one that
  // comes before it by number, and the server would hold it, or send it back.
  // Any thread.
  bool TakesBulkLane(size_t bytes, size_t big) {
    if (bytes > big) bulk_.store(true, std::memory_order_relaxed);
    return bulk_.load(std::memory_order_relaxed);
  }

 private:
  struct Shard {
    SeqNo next = 1;
    SeqNo lowest = 1;      // unsettled; == next when all are settled
    uint64_t settled = 0;  // bit i: lowest + i is settled (bit 0 is clear)
    uint64_t unsent = 0;   // bit i: lowest + i waits to be sent (again)
    std::map<SeqNo, QueuedPush> kept_back;
    HistoryId history = 0;
    Epoch floor_epoch = 0;
    Lsn floor_lsn = 0;
  };

  const SessionId id_;
  const uint32_t epoch_;
  uint32_t taken_ = 0;
  bool has_rounds_ = false;
  int large_pushes_ = 0;
  absl::Status over_;
  std::vector<Shard> shards_;
  std::deque<std::shared_ptr<Call>> queue_;
  std::shared_ptr<StepResiduals> step_;
  std::shared_ptr<EndedSteps> ended_steps_;  // shared so that it is opaque
  std::atomic<bool> bulk_{false};  // has made a big push
  std::atomic<bool> awaits_peers_{false};
};

}  // namespace paramo::client
