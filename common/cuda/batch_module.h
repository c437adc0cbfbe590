// How the Python module launches the kernels of a table batch. PyTorch owns the
// streams and all memory. The functions are in libparamo_cuda.so (module.h).
#pragma once

#include <cstddef>
#include <variant>

#include "common/cuda/key_sums.h"
#include "common/cuda/plan_kernels.h"
#include "common/cuda/pool_kernels.h"

namespace paramo::kernel {

using BatchKernel =
    std::variant<ListIds, SortIds, ListKeys, RankTerms, CheckCalls, PoolBags,
                 ListTerms, SumByKey, DotRows>;

struct Stream {
  int gpu = 0;
  void* handle = nullptr;  // a cudaStream_t
};

// Each function returns null, or the text of CUDA's error, and makes the GPU
// the calling thread's current one. Only `wait` waits for the GPU.
// Threads: any.
struct BatchModule {
  // Fails if the module has no code for this GPU, or if the driver is too old.
  const char* (*probe)(int gpu);
  const char* (*launch)(Stream stream, size_t items, const BatchKernel& kernel);
  // Copies a small array. The caller may reuse `from` at once.
  const char* (*upload)(Stream stream, void* to, const void* from,
                        size_t bytes);
  // The wait for an event that `sleeps` does not occupy a processor.
  const char* (*record)(Stream stream, bool sleeps, void** event);
  // Destroys the event. It does not disturb another thread's graph capture.
  const char* (*wait)(int gpu, void* event);
};

// The number changes with the kernels, so that a module of another release is
// refused.
extern "C" const BatchModule* ParamoBatchModuleV1();

}  // namespace paramo::kernel
