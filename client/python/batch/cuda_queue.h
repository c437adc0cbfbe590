// Queues the kernels of a table batch on one of PyTorch's streams.
#pragma once

#include <pybind11/pybind11.h>

#include <cstddef>
#include <span>
#include <string>

#include "common/cuda/batch_module.h"

namespace paramo::python {

// Errors of CUDA are std::runtime_error. Arguments are described in
// paramo/_core.pyi.
// Threads: any, with the GIL.
class CudaQueue {
 public:
  CudaQueue(const std::string& module, int gpu, uintptr_t stream,
            pybind11::object allocate);

  void Launch(size_t items, const kernel::BatchKernel& kernel) const;

  // Returns device memory. PyTorch's allocator gives it only to later work of
  // this stream once the caller has dropped `kept`.
  template <typename T>
  T* Allocate(size_t count, pybind11::list& kept) const {
    return static_cast<T*>(AllocateBytes(count * sizeof(T), kept));
  }
  // Likewise, with a copy of `values`.
  template <typename T>
  const T* Upload(std::span<const T> values, pybind11::list& kept) const {
    T* copy = Allocate<T>(values.size(), kept);
    UploadBytes(copy, values.data(), values.size_bytes());
    return copy;
  }

  // Stands for the work that is queued so far. Its destructor also waits, so
  // memory that outlives it is safe from that work.
  // Threads: one at a time, with the GIL or without.
  class Event {
   public:
    // See BatchModule::record.
    Event(const CudaQueue& queue, bool sleeps);
    ~Event();
    Event(const Event&) = delete;
    Event& operator=(const Event&) = delete;

    void Wait();

   private:
    const kernel::BatchModule* module_;  // null after the wait
    int gpu_;
    void* handle_ = nullptr;
  };

 private:
  void* AllocateBytes(size_t bytes, pybind11::list& kept) const;
  void UploadBytes(void* to, const void* from, size_t bytes) const;

  const kernel::BatchModule* module_;
  kernel::Stream stream_;
  pybind11::object allocate_;
};

}  // namespace paramo::python
