// One GPU: its memory, copies to and from it, kernels and matrix products.
#pragma once

#include <algorithm>
#include <chrono>
#include <cstddef>
#include <functional>
#include <memory>
#include <span>
#include <utility>

#include "absl/status/statusor.h"
#include "common/cuda/module.h"
#include "common/model/compute.h"
#include "worker/compute/device_ptr.h"
#include "worker/compute/kernels.h"

namespace paramo {

// Methods queue work and return. Three streams overlap copies with kernels:
//
//   upload    | rows | layers |
//   compute          | pool   | layers, both passes | sums by key |
//   download                                        | layers      | rows |
//
// A kernel sees all earlier uploads, and a download all earlier kernels.
//
// The first error is kept in status(). After it, methods do nothing,
// allocations are null and downloads are dropped.
// Threads: one at a time.
class Device {
 public:
  virtual ~Device() = default;

  // Errors: RESOURCE_EXHAUSTED; INTERNAL, with the call that failed
  virtual absl::Status status() const = 0;

  // Returns uninitialized memory that is valid until Reset; null for no bytes.
  template <typename T = float>
  DevicePtr<T> Allocate(size_t count) {
    return {AllocateBytes(count * sizeof(T))};
  }

  // Returns host memory that every GPU can transfer without a further copy. The
  // memory must outlive those transfers, and may outlive the device.
  virtual std::shared_ptr<void> AllocatePinned(size_t bytes) = 0;

  // Returns pinned memory that is valid until Reset; null for no bytes.
  template <typename T = float>
  T* Stage(size_t count) {
    return static_cast<T*>(StageBytes(count * sizeof(T)));
  }

  // Returns a copy that is valid until Reset. The values at `pinned` must not
  // change before Finish.
  template <typename T>
  DevicePtr<T> UploadPinned(const T* pinned, size_t count) {
    return {UploadBytes(pinned, count * sizeof(T))};
  }

  // The same from any memory. `values` may be reused at once.
  template <typename T>
  DevicePtr<T> Upload(std::span<const T> values) {
    T* staged = Stage<T>(values.size());
    if (staged != nullptr) std::copy(values.begin(), values.end(), staged);
    return UploadPinned(staged, values.size());
  }

  // Finish calls `then` once the values are at `pinned`. Kernels that are
  // queued before then must not write to `from`.
  template <typename T>
  void DownloadPinned(DevicePtr<T> from, size_t count, T* pinned,
                      std::function<void()> then) {
    DownloadBytes(from.address, count * sizeof(T), pinned, std::move(then));
  }

  // The same, but calls `consume(std::span<const T>)` with a temporary copy.
  template <typename T, typename Consume>
  void Download(DevicePtr<T> from, size_t count, Consume consume) {
    T* staged = Stage<T>(count);
    DownloadPinned(from, count, staged,
                   [=] { consume(std::span(staged, count)); });
  }

  // Downloads into `to` and finishes.
  template <typename T>
  void CopyToHost(DevicePtr<T> from, std::span<T> to) {
    Download(from, to.size(), [to](std::span<const T> values) {
      std::copy(values.begin(), values.end(), to.begin());
    });
    Finish();
  }

  virtual void Launch(size_t items, const kernel::Any& kernel) = 0;

  // As Compute::Gemm.
  virtual void Gemm(Transpose transpose_a, Transpose transpose_b, size_t m,
                    size_t n, size_t k, DeviceFloats a, DeviceFloats b,
                    DeviceFloats c) = 0;

  // As Compute::SumRows. Sums pieces of rows, then pieces of their sums, and
  // so on.
  void SumRows(size_t rows, size_t columns, DeviceFloats x, DeviceFloats out) {
    // Each level is at most half as large as the level before.
    DeviceFloats sums = Allocate(2 * kernel::Pieces(rows) * columns);
    for (; rows > kernel::kPieceTerms; rows = kernel::Pieces(rows)) {
      const size_t items = kernel::Pieces(rows) * columns;
      Launch(items, kernel::SumPieces{rows, columns, x, sums});
      x = sums;
      sums = sums + items;
    }
    Launch(columns, kernel::SumPieces{rows, columns, x, out});
  }

  // Delivers the downloads in order, each as it arrives, and waits for all
  // work. Cost: a wait for each download, and one for any work after the last.
  virtual void Finish() = 0;

  // The time that Finish has spent in waits so far.
  virtual std::chrono::nanoseconds waited() const = 0;

  // Finishes, and recycles all memory. Steps that repeat the same sequence of
  // allocations get the same blocks, without calls to the driver.
  virtual void Reset() = 0;

 private:
  virtual void* AllocateBytes(size_t bytes) = 0;
  virtual void* StageBytes(size_t bytes) = 0;
  virtual void* UploadBytes(const void* pinned, size_t bytes) = 0;
  virtual void DownloadBytes(const void* from, size_t bytes, void* pinned,
                             std::function<void()> then) = 0;
};

// The number changes with Device and kernel::Any, so that a module of another
// release is refused.
extern "C" ModuleEntry<Device> ParamoOpenDeviceV4;

// Errors: FAILED_PRECONDITION  the module, the driver or the GPU is missing
//         and those of Device::status
inline absl::StatusOr<std::unique_ptr<Device>> OpenDevice(int ordinal) {
  return OpenFromModule<Device>("paramo_cuda", "ParamoOpenDeviceV4", ordinal);
}

}  // namespace paramo
