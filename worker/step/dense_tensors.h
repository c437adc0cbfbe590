// The tensors of a dense model in the cluster.
#pragma once

#include <cstddef>
#include <vector>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "worker/job/job_file.h"
#include "worker/model/initial_weights.h"

namespace paramo {

// The table of a dense model's tensor number `index`.
TableSpec TensorSpecOf(const JobFile& file, const TensorInfo& tensor,
                       size_t index);

// Creates or opens all such tables. With derived blocks, they start from the
// same weights as with blocks of 4,096. Call it before joining the job.
absl::StatusOr<std::vector<Tensor>> CreateModelTensors(
    Cluster& cluster, const JobFile& file,
    const std::vector<TensorInfo>& infos);

}  // namespace paramo
