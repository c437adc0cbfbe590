// The interface of the worker's only file that nvcc compiles.
#pragma once

#include <cuda_runtime_api.h>

#include <cstddef>
#include <functional>

#include "worker/compute/kernels.h"

namespace paramo::kernel {

// Returns device memory that stays valid until the stream's work has finished,
// or null after an error.
using AllocateScratch = std::function<void*(size_t bytes)>;

// Queues `kernel` on a stream of the current GPU without waiting for it.
cudaError_t Launch(cudaStream_t stream, size_t items, const Any& kernel,
                   const AllocateScratch& scratch);

}  // namespace paramo::kernel
