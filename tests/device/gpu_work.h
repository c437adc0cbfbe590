// What the emulator measures. Tests can include this file without CUDA.
#pragma once

#include <cstddef>

namespace paramo::emulator {

// The work of one GPU. Kernels are measured in the basic blocks that they
// execute, so each turn of a loop counts at least once. NVIDIA's own kernels,
// which are the sort and the matrix products, have no such blocks.
struct GpuWork {
  size_t uploads = 0;
  size_t uploaded_bytes = 0;
  size_t downloads = 0;
  size_t downloaded_bytes = 0;
  size_t launches = 0;  // of kernels and products; a whole sort counts as one
  size_t waits = 0;     // of the host, for a stream, an event or the GPU
  size_t blocks = 0;
  size_t thread_blocks_max = 0;
};

// Moves the work of `gpu` since the previous call to `out`.
extern "C" void EmulatorTakeWork(int gpu, GpuWork* out);

}  // namespace paramo::emulator
