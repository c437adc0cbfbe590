// Errors and memory of the CUDA runtime. Only modules (module.h) include this.
#pragma once

#include <cuda_runtime_api.h>

#include <cstddef>
#include <utility>

#include "absl/status/status.h"
#include "absl/strings/str_cat.h"
#include "common/base/status.h"

#define PARAMO_CUDA_RETURN(call) \
  PARAMO_RETURN_IF_ERROR(::paramo::CudaStatus((call), #call))

namespace paramo {

// Formats the failure of `call`, which is source text, without its arguments.
inline absl::Status CallError(absl::string_view call, absl::string_view cause,
                              bool out_of_memory) {
  return {out_of_memory ? absl::StatusCode::kResourceExhausted
                        : absl::StatusCode::kInternal,
          absl::StrCat(call.substr(0, call.find('(')), ": ", cause)};
}

inline absl::Status CudaStatus(cudaError_t error, absl::string_view call) {
  if (error == cudaSuccess) return absl::OkStatus();
  return CallError(call, cudaGetErrorString(error),
                   error == cudaErrorMemoryAllocation);
}

// Errors: FAILED_PRECONDITION  says why GPU `ordinal` cannot be used
inline absl::Status CheckGpuExists(int ordinal) {
  int driver = 0;  // stays 0 without a driver
  PARAMO_CUDA_RETURN(cudaDriverGetVersion(&driver));
  if (driver == 0) {
    return absl::FailedPreconditionError(
        "no NVIDIA driver is installed (libcuda.so.1 was not found)");
  }
  int count = 0;
  if (cudaError_t error = cudaGetDeviceCount(&count); error != cudaSuccess) {
    return absl::FailedPreconditionError(absl::StrCat(
        cudaGetErrorString(error), " (the driver supports CUDA ", driver / 1000,
        ", this build uses CUDA ", CUDART_VERSION / 1000, ")"));
  }
  if (ordinal >= 0 && ordinal < count) return absl::OkStatus();
  return absl::FailedPreconditionError(absl::StrCat(
      "there is no GPU ", ordinal, "; the visible GPUs are 0 to ", count - 1));
}

// Owns a block of memory that only grows.
template <cudaError_t (*Allocate)(void**, size_t), cudaError_t (*Free)(void*)>
class CudaBlock {
 public:
  CudaBlock() = default;
  CudaBlock(const CudaBlock&) = delete;
  CudaBlock& operator=(const CudaBlock&) = delete;
  ~CudaBlock() {
    if (data_ != nullptr) Free(data_);
  }

  // May discard the contents. No queued work may use the block.
  absl::Status Reserve(size_t bytes) {
    if (bytes <= capacity_) return absl::OkStatus();
    capacity_ = 0;
    if (data_ != nullptr) {
      PARAMO_CUDA_RETURN(Free(std::exchange(data_, nullptr)));
    }
    bytes += bytes / 4;  // sparse batches vary in size
    void* data = nullptr;
    PARAMO_RETURN_IF_ERROR(CudaStatus(
        Allocate(&data, bytes), absl::StrCat("allocating ", bytes, " bytes")));
    data_ = data;
    capacity_ = bytes;
    return absl::OkStatus();
  }

  void* data() const { return data_; }

 private:
  void* data_ = nullptr;
  size_t capacity_ = 0;
};

using DeviceBlock = CudaBlock<cudaMalloc, cudaFree>;
using PinnedBlock = CudaBlock<cudaMallocHost, cudaFreeHost>;

}  // namespace paramo
