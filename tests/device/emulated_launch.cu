// Runs the worker's kernels on the CPU, in place of cuda/launch.cu. The host
// compiler builds this file, and adds a call to each basic block.
#include <sys/socket.h>
#include <thrust/execution_policy.h>

#include <algorithm>
#include <cerrno>
#include <cstdlib>

#include "tests/device/emulator.h"
#include "worker/compute/cuda/kernels.cuh"
#include "worker/compute/cuda/launch.h"

namespace paramo::kernel {
namespace {

// If EMULATOR_HOLD_SOCKET is the descriptor of a socket, sends a byte and waits
// until the test answers with a byte or closes its end.
void WaitForTest() {
  const char* socket = std::getenv("EMULATOR_HOLD_SOCKET");
  if (socket == nullptr) return;
  char byte = 0;
  send(std::atoi(socket), &byte, 1, MSG_NOSIGNAL);
  while (recv(std::atoi(socket), &byte, 1, 0) < 0 && errno == EINTR) {
  }
}

// The last item runs first, which exposes a kernel that relies on the order of
// a plain loop.
template <typename Kernel>
void RunThreads(const Kernel& kernel, size_t items, emulator::GpuWork& work) {
  for (size_t i = items; i-- > 0;) {
    const size_t before = emulator::ExecutedBlocks();
    Run(kernel, i);
    const size_t blocks = emulator::ExecutedBlocks() - before;
    work.blocks += blocks;
    work.thread_blocks_max = std::max(work.thread_blocks_max, blocks);
  }
}

}  // namespace

cudaError_t Launch(cudaStream_t stream, size_t items, const Any& kernel,
                   const AllocateScratch& scratch) {
  // On a GPU, the sort asks for a second copy of both arrays.
  if (std::holds_alternative<SortPlaces>(kernel) &&
      scratch(2 * items * sizeof(uint32_t)) == nullptr) {
    return cudaErrorMemoryAllocation;
  }
  const auto lock = emulator::Lock();
  if (emulator::InjectFailure()) return cudaErrorUnknown;
  ++emulator::WorkOfCurrentGpu().launches;
  return emulator::Enqueue(stream, [=, &work = emulator::WorkOfCurrentGpu()] {
    // A sparse step has one such kernel, between its two passes.
    if (std::holds_alternative<ScoreLoss>(kernel)) WaitForTest();
    std::visit([&](const auto& k) { RunThreads(k, items, work); }, kernel);
    if (auto* k = std::get_if<SortPlaces>(&kernel)) {
      Sort(thrust::device, *k, items);
    }
    return true;
  });
}

}  // namespace paramo::kernel
