// Gives each step of a job with model.l2 the uses of its keys, and adds those
// uses to the tags of their rows (docs/adr/0030-daily-runs.md).
#pragma once

#include <cstdint>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "paramo/cluster.h"
#include "worker/step/sides.h"
#include "worker/step/step_input.h"
#include "worker/step/uses/share_uses.h"
#include "worker/step/uses/tag_writer.h"
#include "worker/step/workload.h"

namespace paramo {

// Has sides, and must outlive the cluster, as StepWork does. Borrows
// `work`. Errors: those of the cluster, the data and the cache. Threads:
// Prepare from any; otherwise one.
class StepUses {
 public:
  // `lists` are complete, and `weights` is the table with the tags.
  StepUses(Cluster& cluster, const Workload& work, Table weights,
           const UseLists& lists, const UsePlan& plan);

  // Fetches what the steps of `rank` will need.
  absl::Status Preload(size_t rank) { return shares_.Preload(rank); }

  // Makes the steps change no tag.
  void LeaveTags() { writes_tags_ = false; }

  // Sets input.uses, which requires input.keys.
  absl::Status Prepare(StepInput& input);
  // Adds the pull of the tags, which are in the rows that the step reads.
  void AddParts(const StepInput& input, int side, std::vector<PullPart>& parts);

  // Call this once the pull of step `clock` has ended. Returns the uses in the
  // model's order, valid until the next call.
  const std::vector<KeyUses>& Collect(const StepInput& input, uint64_t clock,
                                      int side);

  // As TagWriter::Flush.
  absl::Status Flush(absl::FunctionRef<absl::Status()> check) {
    return writer_.Flush(check);
  }

  // Tags the keys of the batches that no worker has marked. Call it after the
  // job's last step. Cost: reading those batches again.
  absl::Status TagRemainingBatches();

 private:
  absl::Status TagBatch(BatchReader& reader, uint64_t number);

  const Workload& work_;
  const BatchPlan batches_;
  const UseLists lists_;
  const TagRule rule_;
  ShareUses shares_;
  TagWriter writer_;
  bool writes_tags_ = true;
  // By side, in the order of the step's plan.
  std::vector<float> tags_[kSidesMax];
  std::vector<KeyUses> collected_;
};

}  // namespace paramo
