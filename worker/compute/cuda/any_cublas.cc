// Takes the place of cuBLAS when the wheel is linked, and forwards each call to
// cuBLAS 12 or 13. Their file names differ, and PyTorch installs only one of
// them. The functions below have the same signatures in both.
#include <cublas_v2.h>
#include <cuda_runtime_api.h>
#include <dlfcn.h>

#include <array>
#include <utility>

namespace {

constexpr cublasStatus_t kMissing = CUBLAS_STATUS_NOT_INITIALIZED;
constexpr const char* kMissingMessage =
    "neither libcublas.so.12 nor libcublas.so.13 can be loaded; install "
    "PyTorch for CUDA or nvidia-cublas-cu12 with pip, or add the library's "
    "directory to LD_LIBRARY_PATH";

// Prefers the newest release that the driver supports. The module's run path
// includes the directories of pip's packages.
void* OpenLibrary() {
  std::array names = {"libcublas.so.12", "libcublas.so.13"};
  int driver = 0;
  if (cudaDriverGetVersion(&driver) == cudaSuccess && driver >= 13000) {
    std::swap(names[0], names[1]);
  }
  for (const char* name : names) {
    if (void* library = dlopen(name, RTLD_NOW | RTLD_LOCAL)) return library;
  }
  return nullptr;
}

// Its functions are null if the library is missing.
class Cublas {
  void* const library_ = OpenLibrary();

  template <typename Function>
  Function* Find(Function* /*signature*/, const char* name) const {
    if (library_ == nullptr) return nullptr;
    return reinterpret_cast<Function*>(dlsym(library_, name));
  }

 public:
  static const Cublas& Get() {
    static const Cublas kCublas;
    return kCublas;
  }

  decltype(&cublasCreate) create = Find(cublasCreate, "cublasCreate_v2");
  decltype(&cublasDestroy) destroy = Find(cublasDestroy, "cublasDestroy_v2");
  decltype(&cublasSetStream) set_stream =
      Find(cublasSetStream, "cublasSetStream_v2");
  decltype(&cublasSgemm) sgemm = Find(cublasSgemm, "cublasSgemm_v2");
  decltype(&cublasGetStatusString) describe =
      Find(cublasGetStatusString, "cublasGetStatusString");

  bool IsComplete() const {
    return create != nullptr && destroy != nullptr && set_stream != nullptr &&
           sgemm != nullptr && describe != nullptr;
  }
};

}  // namespace

// Returns null, or the reason why cuBLAS is unusable. For paramo.check_gpu.
extern "C" const char* ParamoLoadCublas() {
  return Cublas::Get().IsComplete() ? nullptr : kMissingMessage;
}

const char* cublasGetStatusString(cublasStatus_t status) {
  const Cublas& cublas = Cublas::Get();
  return cublas.IsComplete() ? cublas.describe(status) : kMissingMessage;
}

// The other functions need a handle, so they run only if this one succeeds.
cublasStatus_t cublasCreate(cublasHandle_t* handle) {
  const Cublas& cublas = Cublas::Get();
  return cublas.IsComplete() ? cublas.create(handle) : kMissing;
}

cublasStatus_t cublasDestroy(cublasHandle_t handle) {
  return Cublas::Get().destroy(handle);
}

cublasStatus_t cublasSetStream(cublasHandle_t handle, cudaStream_t stream) {
  return Cublas::Get().set_stream(handle, stream);
}

cublasStatus_t cublasSgemm(cublasHandle_t handle, cublasOperation_t transa,
                           cublasOperation_t transb, int m, int n, int k,
                           const float* alpha, const float* a, int lda,
                           const float* b, int ldb, const float* beta, float* c,
                           int ldc) {
  return Cublas::Get().sgemm(handle, transa, transb, m, n, k, alpha, a, lda, b,
                             ldb, beta, c, ldc);
}
