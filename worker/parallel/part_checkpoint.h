// Moves the parts of a model to and from the servers, a few blocks at a time.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/model/model.h"
#include "worker/parallel/part.h"
#include "worker/replicated/checkpoint.h"

namespace paramo {

// Follows the protocol of Checkpoint with several writers: the parts of replica
// 0 write, all ranks meet, and rank 0 then commits the record. The tensors have
// the same layout as under any other strategy.
//
// All ranks make the same calls, except for Export. Borrows its arguments.
// Threads: one.
class PartCheckpoint {
 public:
  // `tables` are the model's tensors, whose keys are block numbers.
  PartCheckpoint(const Checkpoint& checkpoint, const std::vector<Table>& tables,
                 Membership& job, ModelPart& part)
      : checkpoint_(checkpoint), tables_(tables), job_(job), part_(part) {}

  // Returns the step to continue at. Call it first.
  absl::StatusOr<uint64_t> Load();

  // Saves over the older of the two copies.
  absl::Status Save(uint64_t step);

  // Saves so that the model's tensors hold the state.
  absl::Status Publish(uint64_t step);

  // Streams the published tensors into an .npz file.
  static absl::Status Export(const std::vector<Table>& tables,
                             const std::vector<TensorInfo>& tensors,
                             const std::string& file);

 private:
  absl::Status LoadSpare();
  absl::Status StoreSpare();
  absl::Status LoadTensors();
  absl::Status StoreTensors();
  absl::Status MergeSlices(RowBatch& blocks);
  absl::Status Write(const PushPart& rows);

  const Checkpoint& checkpoint_;
  const std::vector<Table>& tables_;
  Membership& job_;
  ModelPart& part_;
  Checkpoint::Record record_;  // the last that was committed
};

}  // namespace paramo
