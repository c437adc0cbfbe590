// Calls of the CUDA runtime that every GPU module exports for
// `python -m paramo.check_gpu`. The wheel links the runtime statically, and
// the static library hides its own symbols.
#include <cuda_runtime_api.h>

#include <cstddef>

extern "C" {

int ParamoCudaRuntimeVersion() { return CUDART_VERSION; }

cudaError_t ParamoCudaDriverGetVersion(int* version) {
  return cudaDriverGetVersion(version);
}

cudaError_t ParamoCudaGetDeviceCount(int* count) {
  return cudaGetDeviceCount(count);
}

const char* ParamoCudaGetErrorString(cudaError_t error) {
  return cudaGetErrorString(error);
}

cudaError_t ParamoCudaMalloc(void** data, size_t bytes) {
  return cudaMalloc(data, bytes);
}

cudaError_t ParamoCudaMemcpy(void* to, const void* from, size_t bytes) {
  return cudaMemcpy(to, from, bytes, cudaMemcpyDefault);
}

}  // extern "C"
