// The calls of CUDA, cuBLAS and NCCL that Paramo makes, emulated on the CPU for
// eight GPUs and compiled against NVIDIA's headers.
//
// Work runs as late as CUDA's ordering rules allow, and new memory holds NaNs,
// so a missing wait gives a wrong result. Copies and products are checked
// against the kind, size and GPU of their memory.
//
// At exit, the sums of all GPUs' GpuWork go to the file EMULATOR_COUNTS_FILE as
// JSON, if that variable is set.
#pragma once

#include <cuda_runtime_api.h>

#include <cstddef>
#include <functional>
#include <mutex>

#include "tests/device/gpu_work.h"

namespace paramo::emulator {

// Guards all state. The functions below require it.
std::unique_lock<std::mutex> Lock();

// Whether EMULATOR_SKIP_WORK is set. Kernels, products, copies and collectives
// then do nothing, which leaves the host's own time.
bool SkipsWork();

// Counts a call, and returns whether it is the one chosen to fail.
bool InjectFailure();

// Whether the range lies within one allocation on the current GPU.
bool OnCurrentGpu(const void* address, size_t bytes);

GpuWork& WorkOfCurrentGpu();

// Counts the basic blocks of emulated_launch.cu that this thread has executed.
size_t ExecutedBlocks();

// Queues `work`, which returns false to be tried again later.
cudaError_t Enqueue(cudaStream_t stream, std::function<bool()> work);

}  // namespace paramo::emulator

// Makes the `call`-th call from now fail, or none for 0. The first value comes
// from EMULATOR_FAIL_CALL. Returns whether the previous failure was pending.
extern "C" bool EmulatorFailCall(int call);

// Counts the allocations that are live, and those ever made.
extern "C" size_t EmulatorLiveAllocations();
extern "C" size_t EmulatorTotalAllocations();
