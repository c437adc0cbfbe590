// Tells a worker which batch of its job's data to train next. The Python
// package and paramo-worker both run this loop:
//
//   for (uint64_t clock = job.first_clock();;) {
//     BatchFeed::Item item = *job.feed().Next(clock, 50ms);
//     if (item.state == BatchFeed::State::kEnd) break;
//     if (item.state == BatchFeed::State::kBatch) {
//       ... pull, compute and push step clock++ ...
//       job.feed().FinishBatch();
//     } else if (item.state == BatchFeed::State::kSkip) {
//       job.Push({}, {.clock = item.skip_to - 1, .examples = 0});
//       clock = item.skip_to;
//     }
//   }
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paramo/job.h"
#include "paramo/status.h"

namespace paramo {
inline namespace sdk {

// Owns a thread that leases data shards ahead and reports positions, so that
// training continues on leased data while the coordinator is unreachable.
// Under bsp the batches of one data shard must go into consecutive steps.
//
// Life: created by Job::feed and closed by Job::Leave. Threads: any.
class BatchFeed {
 public:
  struct Options {
    JobSpec spec = {};
    // As Job::LeaseData. UNAVAILABLE and DEADLINE_EXCEEDED are retried.
    std::function<Result<DataLeases>(std::span<const DataPosition> held,
                                     uint32_t want, uint64_t clock)>
        lease = {};
    // How long Next may keep returning kNotYet.
    std::chrono::milliseconds timeout = kJobTimeoutDefault;
    // Receives a line every 10 s of such a wait. May be empty.
    std::function<void(const std::string& line)> log = {};
    // Whether a report that has had no response for so long is still awaited.
    // If this is empty, none is awaited for more than 1 s.
    std::function<bool(std::chrono::milliseconds waited)> awaits_report = {};
  };

  struct BatchRef {
    uint64_t data_shard = 0;
    uint32_t batch = 0;  // within the data shard
  };
  enum class State : uint8_t {
    kBatch,       // train `batch` in the current step
    kSkip,        // no data: end step skip_to - 1 empty, as peers wait for it
    kUnfinished,  // call FinishBatch for the batches handed out
    kNotYet,      // `patience` has passed; call again
    kEnd,         // all data of the job is trained, or the job was stopped
  };
  struct Item {
    State state = State::kNotYet;
    BatchRef batch;
    std::optional<BatchRef> following;  // if already known, for read-ahead
    uint64_t skip_to = 0;
  };

  explicit BatchFeed(Options options);
  ~BatchFeed();
  BatchFeed(const BatchFeed&) = delete;
  BatchFeed& operator=(const BatchFeed&) = delete;

  // Returns what to do in step `clock`, waiting up to `patience`.
  // Errors: NOT_FOUND            no longer a member of the job
  //         DEADLINE_EXCEEDED    Options::timeout, naming who is awaited
  //         FAILED_PRECONDITION  the feed is closed
  Result<Item> Next(uint64_t clock, std::chrono::milliseconds patience);

  // Returns up to `count` batches that Next is expected to return, in order,
  // for reading ahead. The result covers only the data that is already leased.
  std::vector<BatchRef> Upcoming(size_t count) const;

  // Marks the oldest unfinished batch that Next returned as trained.
  void FinishBatch();

  // Called by Job::Push. Under plain bsp it waits until the coordinator knows
  // which batch step `clock` carries. If it gives up, a crash may repeat that
  // batch; see Options::awaits_report.
  void BeforeStepEnds(uint64_t clock);

  // Reports the final positions and stops leasing.
  void Close();

 private:
  class Impl;
  std::unique_ptr<Impl> impl_;
};

}  // namespace sdk
}  // namespace paramo
