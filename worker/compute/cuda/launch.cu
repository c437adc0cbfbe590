// Runs kernels as Thrust algorithms. The tests also compile this file with the
// host compiler, for Thrust's host backend.
#include <thrust/execution_policy.h>
#include <thrust/for_each.h>
#include <thrust/iterator/counting_iterator.h>
#include <thrust/scan.h>
#include <thrust/sort.h>
#include <thrust/system_error.h>

#include <memory>
#include <new>

#include "worker/compute/cuda/kernels.cuh"
#include "worker/compute/cuda/launch.h"

namespace paramo::kernel {
namespace {

template <typename Kernel>
struct RunItem {
  __host__ __device__ void operator()(size_t i) const { Run(kernel, i); }

  Kernel kernel;
};

template <typename Policy, typename Kernel>
void Execute(const Policy& policy, size_t items, const Kernel& kernel) {
  thrust::for_each_n(policy, thrust::counting_iterator<size_t>(0), items,
                     RunItem<Kernel>{kernel});
}

// The sort is stable so that SumByKey adds in the order of the batch.
template <typename Policy>
void Execute(const Policy& policy, size_t items, const Deduplicate& k) {
  Execute(policy, items, NumberKeys{k});
  thrust::stable_sort_by_key(policy, Data(k.keys), Data(k.keys) + items,
                             Data(k.order));
  Execute(policy, items, MarkRuns{k});
  thrust::inclusive_scan(policy, Data(k.counts), Data(k.counts) + items,
                         Data(k.counts));
  Execute(policy, items, IndexRuns{k, items});
}

}  // namespace

#if THRUST_DEVICE_SYSTEM == THRUST_DEVICE_SYSTEM_CUDA

// Thrust's default allocator calls cudaFree, which waits for the whole GPU.
struct StreamAllocator {
  using value_type = char;

  char* allocate(size_t bytes) {
    void* data = nullptr;
    const cudaError_t result = cudaMallocAsync(&data, bytes, stream);
    if (result == cudaSuccess) return static_cast<char*>(data);
    throw thrust::system_error(result, thrust::cuda_category());
  }
  void deallocate(char* data, size_t) {
    const cudaError_t result = cudaFreeAsync(data, stream);
    if (error == cudaSuccess) error = result;
  }

  cudaStream_t stream;
  cudaError_t error = cudaSuccess;
};

cudaError_t Launch(cudaStream_t stream, size_t items, const Any& kernel) {
  StreamAllocator allocator{stream};
  const auto policy = thrust::cuda::par_nosync(allocator).on(stream);
  try {
    std::visit([&](const auto& k) { Execute(policy, items, k); }, kernel);
  } catch (const thrust::system_error& error) {
    return static_cast<cudaError_t>(error.code().value());
  } catch (const std::bad_alloc&) {
    return cudaErrorMemoryAllocation;
  }
  return allocator.error;
}

#else

// A host function keeps its place in the stream's order, as a kernel would.
cudaError_t Launch(cudaStream_t stream, size_t items, const Any& kernel) {
  struct Task {
    size_t items;
    Any kernel;
  };
  const auto run = [](void* data) {
    const std::unique_ptr<Task> task(static_cast<Task*>(data));
    std::visit([&](const auto& k) { Execute(thrust::device, task->items, k); },
               task->kernel);
  };
  auto* task = new Task{items, kernel};
  const cudaError_t error = cudaLaunchHostFunc(stream, run, task);
  if (error != cudaSuccess) delete task;
  return error;
}

#endif

}  // namespace paramo::kernel
