// Finds the work of a server's shards that has stopped making progress.
#pragma once

#include <atomic>
#include <cstdint>
#include <span>
#include <vector>

#include "absl/time/time.h"
#include "common/base/mutex.h"
#include "common/clock/stall_watch.h"

namespace paramo {

class Shard;

// Shorter waits are not reported. By default, the coordinator ignores those
// below 500 ms.
inline constexpr absl::Duration kReportedWaitMin = absl::Milliseconds(250);

// The longest of several waits for a server's own resources.
struct OwnWait {
  absl::Duration waited;
  const char* cause = "";  // a string literal, for people

  void Note(absl::Duration other, const char* other_cause) {
    if (other > waited) *this = {other, other_cause};
  }
};

// Owned by ShardHost. Each method names the thread that may call it.
class ShardWatch {
 public:
  struct Findings {
    OwnWait longest;
    // A shard waits for a backup or for a snapshot's cut. The server may then
    // refuse requests through no fault of its own.
    bool awaits_others = false;
  };

  // Call this once, before any shard is sampled.
  void SetShardCount(size_t count) { shards_.resize(count); }

  // Call this on the shard's strand, after each tick of its replica.
  void Sample(const Shard& shard, absl::Duration now);

  // The thread that applies cluster states calls this before and after each.
  void NoteApplyStep() { apply_steps_.fetch_add(1, std::memory_order_relaxed); }

  // Returns the findings since the previous call, `elapsed` ago. It never waits
  // for a strand, so it also finds those that are stuck. Threads: one.
  Findings Take(std::span<Shard* const> shards, absl::Duration elapsed);

 private:
  struct PerShard {
    StallWatch loads;           // used on the strand
    absl::Duration sampled_at;  // likewise
    StallWatch strand;          // used by Take
  };

  std::vector<PerShard> shards_;
  StallWatch apply_;  // used by Take
  // Odd while a state is being applied. Relaxed: it is only sampled.
  std::atomic<uint64_t> apply_steps_{0};

  Mutex mu_;
  Findings findings_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
