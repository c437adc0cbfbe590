#include <cblas.h>
#include <cublas_v2.h>

#include <cstdlib>
#include <cstring>
#include <deque>
#include <fstream>
#include <list>
#include <map>
#include <string>
#include <utility>
#include <vector>

#include "tests/device/emulator.h"

struct CUstream_st {
  // Runs the first `count` items ever queued. Returns false if one is blocked.
  bool RunUpTo(size_t count = SIZE_MAX) {
    for (; done < count && !queue.empty(); ++done, queue.pop_front()) {
      if (!queue.front()()) return false;
    }
    return true;
  }

  int gpu = 0;
  size_t done = 0;
  std::deque<std::function<bool()>> queue;
};

struct CUevent_st {
  bool Reach() const { return stream == nullptr || stream->RunUpTo(position); }

  int gpu;
  cudaStream_t stream = nullptr;
  size_t position = 0;
};

struct cublasContext {
  cudaStream_t stream = nullptr;
};

namespace paramo::emulator {
namespace {

constexpr int kGpus = 8;
constexpr int kPinned = -1;
constexpr int kPageable = -2;

struct Allocation {
  int place;  // a GPU or kPinned
  std::vector<uint8_t> bytes;
};

std::mutex mu;
thread_local int current_gpu = 0;
thread_local size_t executed_blocks = 0;
GpuWork work_by_gpu[kGpus];
std::map<const void*, Allocation, std::greater<>> allocations;
size_t total_allocations = 0;
std::list<CUstream_st> streams;
int calls_to_failure = [] {
  const char* call = std::getenv("EMULATOR_FAIL_CALL");
  return call == nullptr ? 0 : std::stoi(call);
}();

[[gnu::destructor]] void WriteCounts() {
  const char* path = std::getenv("EMULATOR_COUNTS_FILE");
  if (path == nullptr) return;
  constexpr std::pair<const char*, size_t GpuWork::*> kCounts[] = {
      {"uploads", &GpuWork::uploads},
      {"uploaded_bytes", &GpuWork::uploaded_bytes},
      {"downloads", &GpuWork::downloads},
      {"downloaded_bytes", &GpuWork::downloaded_bytes},
      {"launches", &GpuWork::launches},
      {"waits", &GpuWork::waits}};
  std::ofstream file(path);
  char separator = '{';
  for (const auto& [name, count] : kCounts) {
    size_t sum = 0;
    for (const GpuWork& work : work_by_gpu) sum += work.*count;
    file << std::exchange(separator, ',') << '"' << name << "\":" << sum;
  }
  file << '}';
}

int PlaceOf(const void* address, size_t bytes) {
  const auto found = allocations.lower_bound(address);
  if (found == allocations.end()) return kPageable;
  const auto& [place, block] = found->second;
  const uint8_t* end = static_cast<const uint8_t*>(address) + bytes;
  return end <= block.data() + block.size() ? place : kPageable;
}

// Runs `body` under the lock, unless this call is chosen to fail.
template <typename Body>
cudaError_t Call(Body body) {
  const auto lock = Lock();
  if (InjectFailure()) return cudaErrorUnknown;
  if constexpr (std::is_void_v<decltype(body())>) {
    body();
    return cudaSuccess;
  } else {
    return body();
  }
}

cudaError_t Require(bool valid) {
  return valid ? cudaSuccess : cudaErrorInvalidValue;
}

cudaError_t Allocate(int place, void** out, size_t bytes) {
  const auto lock = Lock();
  if (InjectFailure()) return cudaErrorMemoryAllocation;
  // A skipped download leaves these bytes, which make a float of 0.0007.
  const uint8_t filler = SkipsWork() ? 0x3a : 0xff;
  Allocation allocation{place, std::vector<uint8_t>(bytes, filler)};
  *out = allocation.bytes.data();
  allocations.emplace(*out, std::move(allocation));
  ++total_allocations;
  return cudaSuccess;
}

cudaError_t Free(void* address, bool pinned) {
  const auto lock = Lock();
  return Require((PlaceOf(address, 1) == kPinned) == pinned &&
                 allocations.erase(address) == 1);
}

cublasStatus_t ToCublas(cudaError_t error) {
  return error == cudaSuccess ? CUBLAS_STATUS_SUCCESS
                              : CUBLAS_STATUS_EXECUTION_FAILED;
}

}  // namespace

std::unique_lock<std::mutex> Lock() { return std::unique_lock(mu); }

bool SkipsWork() {
  static const bool skips = std::getenv("EMULATOR_SKIP_WORK") != nullptr;
  return skips;
}

bool InjectFailure() { return calls_to_failure > 0 && --calls_to_failure == 0; }

bool OnCurrentGpu(const void* address, size_t bytes) {
  return PlaceOf(address, bytes) == current_gpu;
}

GpuWork& WorkOfCurrentGpu() { return work_by_gpu[current_gpu]; }

size_t ExecutedBlocks() { return executed_blocks; }

cudaError_t Enqueue(cudaStream_t stream, std::function<bool()> work) {
  if (stream == nullptr || stream->gpu != current_gpu) {
    return cudaErrorInvalidResourceHandle;
  }
  if (!SkipsWork()) stream->queue.push_back(std::move(work));
  return cudaSuccess;
}

extern "C" {

bool EmulatorFailCall(int call) {
  const auto lock = Lock();
  return std::exchange(calls_to_failure, call) > 0;
}
size_t EmulatorLiveAllocations() { return allocations.size(); }
size_t EmulatorTotalAllocations() { return total_allocations; }
void EmulatorTakeWork(int gpu, GpuWork* out) {
  const auto lock = Lock();
  *out = std::exchange(work_by_gpu[gpu], {});
}

// The callback of -fsanitize-coverage=trace-pc. It is hidden so that a
// sanitizer's runtime cannot replace it.
[[gnu::visibility("hidden")]] void __sanitizer_cov_trace_pc() {
  ++executed_blocks;
}

const char* cudaGetErrorString(cudaError_t) { return "emulated error"; }
cudaError_t cudaDriverGetVersion(int* version) {
  return Call([&] { *version = CUDART_VERSION; });
}
cudaError_t cudaGetDeviceCount(int* count) {
  return Call([&] { *count = kGpus; });
}
cudaError_t cudaSetDevice(int gpu) {
  return Call([&] { current_gpu = gpu; });
}
cudaError_t cudaDeviceSynchronize() {
  return Call([] {
    ++WorkOfCurrentGpu().waits;
    for (CUstream_st& stream : streams) {
      if (stream.gpu == current_gpu) stream.RunUpTo();
    }
  });
}

cudaError_t cudaMalloc(void** out, size_t bytes) {
  return Allocate(current_gpu, out, bytes);
}
cudaError_t cudaMallocHost(void** out, size_t bytes) {
  return Allocate(kPinned, out, bytes);
}
cudaError_t cudaFree(void* address) { return Free(address, /*pinned=*/false); }
cudaError_t cudaFreeHost(void* address) {
  return Free(address, /*pinned=*/true);
}
// Like some virtual GPUs, the emulator has no memory pools.
cudaError_t cudaDeviceGetDefaultMemPool(cudaMemPool_t*, int) {
  return cudaErrorNotSupported;
}
cudaError_t cudaMallocAsync(void**, size_t, cudaStream_t) {
  return cudaErrorNotSupported;
}
cudaError_t cudaPointerGetAttributes(cudaPointerAttributes* out,
                                     const void* address) {
  return Call([&] {
    out->device = PlaceOf(address, 1);
    out->type =
        out->device >= 0 ? cudaMemoryTypeDevice : cudaMemoryTypeUnregistered;
  });
}
cudaError_t cudaMemcpy(void* to, const void* from, size_t bytes,
                       cudaMemcpyKind) {
  std::memcpy(to, from, bytes);
  return cudaSuccess;
}
// Stricter than CUDA, where pageable memory works but does not overlap.
cudaError_t cudaMemcpyAsync(void* to, const void* from, size_t bytes,
                            cudaMemcpyKind kind, cudaStream_t stream) {
  return Call([=] {
    const int source = kind == cudaMemcpyHostToDevice ? kPinned : current_gpu;
    const int target = kind == cudaMemcpyDeviceToHost ? kPinned : current_gpu;
    if (PlaceOf(from, bytes) != source || PlaceOf(to, bytes) != target) {
      return cudaErrorInvalidValue;
    }
    GpuWork& work = WorkOfCurrentGpu();
    if (source == kPinned) {
      ++work.uploads;
      work.uploaded_bytes += bytes;
    } else if (target == kPinned) {
      ++work.downloads;
      work.downloaded_bytes += bytes;
    }
    return Enqueue(stream, [=] {
      std::memcpy(to, from, bytes);
      return true;
    });
  });
}

cudaError_t cudaStreamCreateWithFlags(cudaStream_t* out, unsigned) {
  return Call([&] {
    *out = &streams.emplace_back();
    (*out)->gpu = current_gpu;
  });
}
cudaError_t cudaStreamDestroy(cudaStream_t stream) {
  const auto lock = Lock();
  streams.remove_if([&](const CUstream_st& other) { return &other == stream; });
  return cudaSuccess;
}
// Blocking on NCCL is an error here, because it could not be aborted.
cudaError_t cudaStreamSynchronize(cudaStream_t stream) {
  return Call([&] {
    ++WorkOfCurrentGpu().waits;
    return Require(stream->RunUpTo());
  });
}
cudaError_t cudaStreamQuery(cudaStream_t stream) {
  const auto lock = Lock();
  return stream->RunUpTo() ? Require(!InjectFailure()) : cudaErrorNotReady;
}

cudaError_t cudaEventCreateWithFlags(cudaEvent_t* out, unsigned) {
  return Call([&] { *out = new CUevent_st{current_gpu}; });
}
cudaError_t cudaEventDestroy(cudaEvent_t event) {
  delete event;
  return cudaSuccess;
}
cudaError_t cudaEventRecord(cudaEvent_t event, cudaStream_t stream) {
  return Call([&] {
    event->stream = stream;
    event->position = stream->done + stream->queue.size();
    return Require(event->gpu == stream->gpu);
  });
}
cudaError_t cudaEventSynchronize(cudaEvent_t event) {
  return Call([&] {
    ++WorkOfCurrentGpu().waits;
    return Require(event->Reach());
  });
}
cudaError_t cudaStreamWaitEvent(cudaStream_t stream, cudaEvent_t event,
                                unsigned) {
  return Call([&] {
    return Enqueue(stream, [recorded = *event] { return recorded.Reach(); });
  });
}

const char* cublasGetStatusString(cublasStatus_t) { return "emulated error"; }
cublasStatus_t cublasCreate(cublasHandle_t* out) {
  openblas_set_num_threads(1);
  return ToCublas(Call([&] { *out = new cublasContext; }));
}
cublasStatus_t cublasDestroy(cublasHandle_t handle) {
  delete handle;
  return CUBLAS_STATUS_SUCCESS;
}
cublasStatus_t cublasSetStream(cublasHandle_t handle, cudaStream_t stream) {
  return ToCublas(Call([&] { handle->stream = stream; }));
}
cublasStatus_t cublasSgemm(cublasHandle_t handle, cublasOperation_t op_a,
                           cublasOperation_t op_b, int m, int n, int k,
                           const float* alpha, const float* a, int lda,
                           const float* b, int ldb, const float* beta, float* c,
                           int ldc) {
  return ToCublas(Call([=] {
    if (!OnCurrentGpu(a, sizeof(float) * m * k) ||
        !OnCurrentGpu(b, sizeof(float) * k * n) ||
        !OnCurrentGpu(c, sizeof(float) * m * n)) {
      return cudaErrorInvalidValue;
    }
    ++WorkOfCurrentGpu().launches;
    return Enqueue(handle->stream, [=, alpha = *alpha, beta = *beta] {
      cblas_sgemm(CblasColMajor,
                  op_a == CUBLAS_OP_N ? CblasNoTrans : CblasTrans,
                  op_b == CUBLAS_OP_N ? CblasNoTrans : CblasTrans, m, n, k,
                  alpha, a, lda, b, ldb, beta, c, ldc);
      return true;
    });
  }));
}

}  // extern "C"
}  // namespace paramo::emulator
