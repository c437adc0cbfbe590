// The module paramo_cuda: Device on the CUDA runtime and cuBLAS.
#include <cublas_v2.h>

#include <chrono>
#include <deque>
#include <memory>
#include <vector>

#include "absl/functional/function_ref.h"
#include "common/cuda/runtime.h"
#include "worker/compute/cuda/launch.h"
#include "worker/compute/device.h"

#define PARAMO_CUBLAS_RETURN(call) \
  PARAMO_RETURN_IF_ERROR(CublasStatus((call), #call))

namespace paramo {
namespace {

absl::Status CublasStatus(cublasStatus_t status, absl::string_view call) {
  if (status == CUBLAS_STATUS_SUCCESS) return absl::OkStatus();
  return CallError(call, cublasGetStatusString(status),
                   status == CUBLAS_STATUS_ALLOC_FAILED);
}

// Gives the i-th request after a Reset the i-th block.
template <typename Block>
class Arena {
 public:
  absl::StatusOr<void*> Allocate(size_t bytes) {
    if (used_ == blocks_.size()) blocks_.emplace_back();
    Block& block = blocks_[used_++];
    PARAMO_RETURN_IF_ERROR(block.Reserve(bytes));
    return bytes == 0 ? nullptr : block.data();
  }
  void Reset() { used_ = 0; }

 private:
  std::deque<Block> blocks_;
  size_t used_ = 0;
};

class CudaDevice final : public Device {
 public:
  explicit CudaDevice(int ordinal) : ordinal_(ordinal) {
    Try([this] { return CreateResources(); });
    // Fails now if the module has no code for this GPU's architecture.
    Launch(1, kernel::Zero{Allocate(1)});
    Reset();
  }

  ~CudaDevice() override {
    cudaSetDevice(ordinal_);
    cudaDeviceSynchronize();
    if (cublas_ != nullptr) cublasDestroy(cublas_);
    if (order_ != nullptr) cudaEventDestroy(order_);
    for (cudaEvent_t event : arrived_) cudaEventDestroy(event);
    for (cudaStream_t stream : {upload_, compute_, download_}) {
      if (stream != nullptr) cudaStreamDestroy(stream);
    }
  }

  absl::Status status() const override { return status_; }

  // With unified addressing, pinned memory serves every GPU of the process.
  std::shared_ptr<void> AllocatePinned(size_t bytes) override {
    void* data = nullptr;
    Try([&] {
      return CudaStatus(cudaMallocHost(&data, bytes),
                        absl::StrCat("pinning ", bytes, " bytes"));
    });
    if (!status_.ok()) return nullptr;
    return {data, cudaFreeHost};
  }

  void Launch(size_t items, const kernel::Any& kernel) override {
    if (items == 0) return;
    needs_own_wait_ = true;
    Try([&] {
      absl::StatusOr<void*> scratch = nullptr;
      const cudaError_t error =
          kernel::Launch(compute_, items, kernel, [&](size_t bytes) {
            scratch = memory_.Allocate(bytes);
            return scratch.value_or(nullptr);
          });
      PARAMO_RETURN_IF_ERROR(scratch.status());
      return CudaStatus(error, "launching a kernel");
    });
  }

  // cuBLAS is column-major, so it sees every matrix transposed and computes
  // c^T = op(b)^T op(a)^T. Its default math mode does not use TF32.
  void Gemm(Transpose transpose_a, Transpose transpose_b, size_t m, size_t n,
            size_t k, DeviceFloats a, DeviceFloats b, DeviceFloats c) override {
    const bool ta = transpose_a == Transpose::kYes;
    const bool tb = transpose_b == Transpose::kYes;
    const float one = 1;
    const float zero = 0;
    needs_own_wait_ = true;
    Try([&] {
      PARAMO_CUBLAS_RETURN(
          cublasSgemm(cublas_, tb ? CUBLAS_OP_T : CUBLAS_OP_N,
                      ta ? CUBLAS_OP_T : CUBLAS_OP_N, n, m, k, &one,
                      static_cast<float*>(b.address), tb ? k : n,
                      static_cast<float*>(a.address), ta ? m : k, &zero,
                      static_cast<float*>(c.address), n));
      return absl::OkStatus();
    });
  }

  void Finish() override {
    Try([this] {
      for (size_t i = 0; i < deliveries_.size(); ++i) {
        PARAMO_RETURN_IF_ERROR(Wait("cudaEventSynchronize", [&] {
          return cudaEventSynchronize(arrived_[i]);
        }));
        deliveries_[i]();
      }
      if (!needs_own_wait_) return absl::OkStatus();
      // This covers the uploads too, because compute_ waits for each.
      return Wait("cudaStreamSynchronize",
                  [this] { return cudaStreamSynchronize(compute_); });
    });
    deliveries_.clear();
    needs_own_wait_ = false;
  }

  std::chrono::nanoseconds waited() const override { return waited_; }

  void Reset() override {
    Finish();
    memory_.Reset();
    pinned_.Reset();
  }

 private:
  void* AllocateBytes(size_t bytes) override {
    void* data = nullptr;
    Try([&]() -> absl::Status {
      PARAMO_ASSIGN_OR_RETURN(data, memory_.Allocate(bytes));
      return absl::OkStatus();
    });
    return data;
  }

  void* StageBytes(size_t bytes) override {
    void* data = nullptr;
    Try([&]() -> absl::Status {
      PARAMO_ASSIGN_OR_RETURN(data, pinned_.Allocate(bytes));
      return absl::OkStatus();
    });
    return data;
  }

  void* UploadBytes(const void* pinned, size_t bytes) override {
    void* to = AllocateBytes(bytes);
    if (bytes == 0) return to;
    needs_own_wait_ = true;
    Try([&]() -> absl::Status {
      PARAMO_CUDA_RETURN(
          cudaMemcpyAsync(to, pinned, bytes, cudaMemcpyHostToDevice, upload_));
      return Order(upload_, compute_);
    });
    return to;
  }

  void DownloadBytes(const void* from, size_t bytes, void* pinned,
                     std::function<void()> then) override {
    needs_own_wait_ = false;  // the download follows all earlier work
    Try([&]() -> absl::Status {
      if (deliveries_.size() == arrived_.size()) {
        PARAMO_ASSIGN_OR_RETURN(cudaEvent_t event, CreateEvent());
        arrived_.push_back(event);
      }
      PARAMO_RETURN_IF_ERROR(Order(compute_, download_));
      if (bytes > 0) {
        PARAMO_CUDA_RETURN(cudaMemcpyAsync(pinned, from, bytes,
                                           cudaMemcpyDeviceToHost, download_));
      }
      PARAMO_CUDA_RETURN(
          cudaEventRecord(arrived_[deliveries_.size()], download_));
      deliveries_.push_back(std::move(then));
      return absl::OkStatus();
    });
  }

  absl::Status Wait(absl::string_view name,
                    absl::FunctionRef<cudaError_t()> call) {
    const auto began = std::chrono::steady_clock::now();
    const cudaError_t error = call();
    waited_ += std::chrono::steady_clock::now() - began;
    return CudaStatus(error, name);
  }

  // One thread may drive several GPUs, so every operation selects its own.
  void Try(absl::FunctionRef<absl::Status()> work) {
    if (!status_.ok()) return;
    status_ = CudaStatus(cudaSetDevice(ordinal_), "cudaSetDevice");
    if (status_.ok()) status_ = work();
    if (status_.ok()) return;
    status_ = Annotate(status_, absl::StrCat("GPU ", ordinal_));
  }

  absl::Status CreateResources() {
    for (cudaStream_t* stream : {&upload_, &compute_, &download_}) {
      PARAMO_CUDA_RETURN(
          cudaStreamCreateWithFlags(stream, cudaStreamNonBlocking));
    }
    PARAMO_ASSIGN_OR_RETURN(order_, CreateEvent());
    PARAMO_CUBLAS_RETURN(cublasCreate(&cublas_));
    PARAMO_CUBLAS_RETURN(cublasSetStream(cublas_, compute_));
    return absl::OkStatus();
  }

  static absl::StatusOr<cudaEvent_t> CreateEvent() {
    cudaEvent_t event = nullptr;
    PARAMO_CUDA_RETURN(
        cudaEventCreateWithFlags(&event, cudaEventDisableTiming));
    return event;
  }

  // Makes later work on `second` wait for the work now on `first`. One event
  // suffices, because recording it again does not affect earlier waits.
  absl::Status Order(cudaStream_t first, cudaStream_t second) {
    PARAMO_CUDA_RETURN(cudaEventRecord(order_, first));
    PARAMO_CUDA_RETURN(cudaStreamWaitEvent(second, order_, 0));
    return absl::OkStatus();
  }

  const int ordinal_;
  absl::Status status_;
  cudaStream_t upload_ = nullptr;
  cudaStream_t compute_ = nullptr;
  cudaStream_t download_ = nullptr;
  cudaEvent_t order_ = nullptr;
  cublasHandle_t cublas_ = nullptr;
  Arena<DeviceBlock> memory_;
  Arena<PinnedBlock> pinned_;
  std::vector<std::function<void()>> deliveries_;  // of pending downloads
  std::vector<cudaEvent_t> arrived_;               // at least one for each
  bool needs_own_wait_ = false;  // whether work follows the last download
  std::chrono::nanoseconds waited_{0};
};

absl::StatusOr<std::unique_ptr<Device>> Open(int ordinal) {
  PARAMO_RETURN_IF_ERROR(CheckGpuExists(ordinal));
  auto device = std::make_unique<CudaDevice>(ordinal);
  PARAMO_RETURN_IF_ERROR(device->status());
  return device;
}

}  // namespace

void ParamoOpenDeviceV4(int ordinal,
                        absl::StatusOr<std::unique_ptr<Device>>* out) {
  *out = Open(ordinal);
}

}  // namespace paramo
