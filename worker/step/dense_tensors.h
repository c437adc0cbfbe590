// The tensors of a dense model in the cluster.
#pragma once

#include <cstddef>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "worker/job/job_file.h"
#include "worker/model/initial_weights.h"

namespace paramo {

// The table of a dense model's tensor number `index`.
TableSpec TensorSpecOf(const JobFile& file, const TensorInfo& tensor,
                       size_t index);

// Creates or opens that table. With derived blocks, it starts from the same
// weights as with the default ones. Call it before joining the job.
absl::StatusOr<Tensor> CreateModelTensor(Cluster& cluster, const JobFile& file,
                                         const TensorInfo& tensor,
                                         size_t index);

}  // namespace paramo
