// The interface of the only file that nvcc compiles.
#pragma once

#include <cuda_runtime_api.h>

#include <cstddef>

#include "worker/compute/kernels.h"

namespace paramo::kernel {

// Queues `kernel` on a stream of the current GPU without waiting for it.
cudaError_t Launch(cudaStream_t stream, size_t items, const Any& kernel);

}  // namespace paramo::kernel
