#include "client/python/batch/cuda_queue.h"

#include <stdexcept>
#include <utility>

#include "client/python/bind.h"
#include "client/python/buffer.h"
#include "common/cuda/module.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

void ThrowIfSet(const char* error) {
  if (error == nullptr) return;
  throw std::runtime_error(std::string("CUDA error: ") + error);
}

const kernel::BatchModule* LoadBatchModule(const std::string& name) {
  const absl::StatusOr<void*> entry =
      FindModuleSymbol(name, "ParamoBatchModuleV1");
  if (!entry.ok()) {
    throw std::runtime_error(std::string(entry.status().message()));
  }
  return reinterpret_cast<decltype(&kernel::ParamoBatchModuleV1)>(*entry)();
}

}  // namespace

CudaQueue::CudaQueue(const std::string& module, int gpu, uintptr_t stream,
                     py::object allocate)
    : module_(LoadBatchModule(module)),
      stream_{gpu, AddressOf<void>(py::int_(stream))},
      allocate_(std::move(allocate)) {
  ThrowIfSet(module_->probe(gpu));
}

void CudaQueue::Launch(size_t items, const kernel::BatchKernel& kernel) const {
  if (items > 0) ThrowIfSet(module_->launch(stream_, items, kernel));
}

void* CudaQueue::AllocateBytes(size_t bytes, py::list& kept) const {
  if (bytes == 0) return nullptr;
  const py::object tensor = allocate_(bytes);
  kept.append(tensor);
  return AddressOf<void>(tensor.attr("data_ptr")());
}

void CudaQueue::UploadBytes(void* to, const void* from, size_t bytes) const {
  if (bytes > 0) ThrowIfSet(module_->upload(stream_, to, from, bytes));
}

CudaQueue::Event::Event(const CudaQueue& queue, bool sleeps)
    : module_(queue.module_), gpu_(queue.stream_.gpu) {
  ThrowIfSet(module_->record(queue.stream_, sleeps, &handle_));
}

CudaQueue::Event::~Event() {
  if (module_ != nullptr) module_->wait(gpu_, handle_);
}

void CudaQueue::Event::Wait() {
  if (module_ == nullptr) return;
  ThrowIfSet(std::exchange(module_, nullptr)->wait(gpu_, handle_));
}

void BindCudaQueue(py::module_& module) {
  py::class_<CudaQueue>(module, "CudaQueue")
      .def(py::init<const std::string&, int, uintptr_t, py::object>());
}

}  // namespace paramo::python
