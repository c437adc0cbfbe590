#include <cub/device/device_merge_sort.cuh>
#include <cub/device/device_scan.cuh>

#include "common/cuda/batch_module.h"

namespace paramo::kernel {
namespace {

constexpr unsigned kBlockThreads = 256;

template <typename Kernel>
__global__ void __launch_bounds__(kBlockThreads)
    RunItems(Kernel kernel, size_t items) {
  const size_t item = size_t{blockIdx.x} * kBlockThreads + threadIdx.x;
  if (item < items) Run(kernel, item);
}

template <typename Kernel>
cudaError_t Queue(cudaStream_t stream, size_t items, Kernel kernel) {
  const auto blocks =
      static_cast<unsigned>((items + kBlockThreads - 1) / kBlockThreads);
  void* arguments[] = {&kernel, &items};
  return cudaLaunchKernel(RunItems<Kernel>, blocks, kBlockThreads, arguments, 0,
                          stream);
}

// CUB reports an error if its scratch memory is too small.
cudaError_t Queue(cudaStream_t stream, size_t items, SortIds k) {
  const auto count = static_cast<uint32_t>(items);
  size_t bytes = SortScratchBytes(items);
  cudaError_t error = cub::DeviceMergeSort::SortKeys(
      k.scratch, bytes, k.entries, count, IsSentBefore{}, stream);
  if (error != cudaSuccess) return error;
  error = Queue(stream, items, MarkKeys{k.entries, k.rows});
  if (error != cudaSuccess) return error;
  return cub::DeviceScan::InclusiveSum(k.scratch, bytes, k.rows, k.rows, count,
                                       stream);
}

// PyTorch may share this runtime, and would report an error that is left.
template <typename Work>
const char* OnGpu(int gpu, const Work& work) {
  cudaError_t error = cudaSetDevice(gpu);
  if (error == cudaSuccess) error = work();
  if (error == cudaSuccess) return nullptr;
  cudaGetLastError();
  return cudaGetErrorString(error);
}

cudaStream_t HandleOf(Stream stream) {
  return static_cast<cudaStream_t>(stream.handle);
}

const char* Probe(int gpu) {
  cudaFuncAttributes attributes;
  return OnGpu(gpu, [&] {
    return cudaFuncGetAttributes(&attributes, RunItems<PoolBags>);
  });
}

const char* Launch(Stream stream, size_t items, const BatchKernel& kernel) {
  if (items == 0) return nullptr;
  const auto queue = [&](const auto& k) {
    return Queue(HandleOf(stream), items, k);
  };
  return OnGpu(stream.gpu, [&] { return std::visit(queue, kernel); });
}

// The driver copies pageable memory to a buffer of its own before it returns.
const char* Upload(Stream stream, void* to, const void* from, size_t bytes) {
  return OnGpu(stream.gpu, [&] {
    return cudaMemcpyAsync(to, from, bytes, cudaMemcpyHostToDevice,
                           HandleOf(stream));
  });
}

const char* Record(Stream stream, bool sleeps, void** event) {
  return OnGpu(stream.gpu, [&] {
    cudaEvent_t made = nullptr;
    const cudaError_t error = cudaEventCreateWithFlags(
        &made, cudaEventDisableTiming | (sleeps ? cudaEventBlockingSync : 0));
    *event = made;
    return error != cudaSuccess ? error
                                : cudaEventRecord(made, HandleOf(stream));
  });
}

const char* Wait(int gpu, void* event) {
  return OnGpu(gpu, [&] {
    cudaStreamCaptureMode mode = cudaStreamCaptureModeRelaxed;
    cudaThreadExchangeStreamCaptureMode(&mode);
    const cudaError_t error =
        cudaEventSynchronize(static_cast<cudaEvent_t>(event));
    cudaEventDestroy(static_cast<cudaEvent_t>(event));
    cudaThreadExchangeStreamCaptureMode(&mode);
    return error;
  });
}

}  // namespace

const BatchModule* ParamoBatchModuleV1() {
  static constexpr BatchModule kModule = {Probe, Launch, Upload, Record, Wait};
  return &kModule;
}

}  // namespace paramo::kernel
