// Writes the tags of rows shortly after the steps that train the rows, while
// the servers still have the rows in memory. A round cannot carry tags, so they
// travel in requests of their own.
//
//   step s        Add: the keys whose pulled tags lack this job
//   step s + 2    Advance: pulls the tags again, if a key has earlier uses
//   a later step  Advance: pushes the new tags
//   a later step  Advance: marks the batch, along with the next tags
//
// The second line comes prefetch.staleness steps later.
#pragma once

#include <cstdint>
#include <deque>
#include <optional>
#include <span>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "paramo/cluster.h"
#include "worker/data/uses/key_uses.h"
#include "worker/step/uses/tag_rule.h"
#include "worker/step/uses/use_lists.h"

namespace paramo {

// A failed request leaves its batches unmarked, as does a killed worker. The
// end of the job tags the keys of those batches.
// Requests use this object's buffers, so it must outlive the cluster.
// Threads: one.
class TagWriter {
 public:
  TagWriter(Cluster& cluster, Table weights, const UseLists& lists,
            TagRule rule, size_t prefetch_staleness);

  // `batch` is the batch's number if it belongs to the first epoch.
  void Add(uint64_t clock, std::optional<uint64_t> batch,
           std::vector<UsedKey> keys);

  // Call this when step `clock` has its rows. It never waits.
  void Advance(uint64_t clock);

  // Writes all remaining tags. All pushes of their steps must be applied.
  // Errors: those of the cluster, and of `check`, which interrupts a wait.
  absl::Status Flush(absl::FunctionRef<absl::Status()> check);

  // Whether a call of Advance would find enough keys for a request.
  bool HasFullRequest() const;

 private:
  struct Step {
    uint64_t clock = 0;
    std::optional<uint64_t> batch;
    std::vector<UsedKey> keys;
  };

  bool is_idle() const { return !pull_.valid() && !push_.valid(); }
  bool IsWorthSending(size_t steps) const;
  void Start(size_t steps);
  // Takes the response if it arrives in time, and sends the next request.
  absl::Status Continue(std::chrono::milliseconds timeout);
  void StartPush();

  Cluster& cluster_;
  const Table weights_;
  const UseLists lists_;
  const TagRule rule_;
  const size_t keys_per_request_;
  const uint64_t steps_until_applied_;

  std::deque<Step> waiting_;
  std::vector<uint64_t> unmarked_;  // batches whose tags are written

  // The steps in flight.
  std::vector<uint64_t> batches_;
  std::vector<UsedKey> used_;
  std::vector<uint64_t> keys_;
  std::vector<float> tags_;
  UseLists::BatchMarks marks_;
  Future<Status> pull_;
  Future<Result<PushAck>> push_;
};

}  // namespace paramo
