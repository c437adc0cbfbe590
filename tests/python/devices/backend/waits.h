// The host's waits for the device, and the non-blocking copies that they end.
#pragma once

#include <ATen/core/Tensor.h>
#include <c10/core/InferenceMode.h>

#include <list>
#include <mutex>
#include <utility>

#include "tests/python/devices/backend/counts.h"
#include "tests/python/devices/backend/stream_order.h"

namespace counting {

// The non-blocking copies that no wait has covered. Any thread may call.
class PendingCopies {
 public:
  // Queues a copy on the current stream.
  void Add(const at::Tensor& host, const at::Tensor& values, bool is_download) {
    Copy copy{host.variable_data(), values.clone(), is_download, {}};
    const std::lock_guard lock(mutex_);
    // Under the lock, so that a wait that covers the point finds the copy.
    copy.point = order.Launch(current_stream);
    copies_.push_back(std::move(copy));
  }

  // Returns false if the source of an upload has changed.
  bool Complete(const Clock& work) {
    const c10::InferenceMode any_tensor_is_writable;
    std::list<Copy> done;  // freed outside the lock, which may take the GIL
    const std::lock_guard lock(mutex_);
    for (auto next = copies_.begin(); next != copies_.end();) {
      const auto copy = next++;
      if (work.Covers(copy->point)) done.splice(done.end(), copies_, copy);
    }
    bool is_intact = true;
    for (const Copy& copy : done) {
      if (copy.is_download) {
        copy.host.copy_(copy.values);
      } else if (!Bytes(copy.host).equal(Bytes(copy.values))) {
        is_intact = false;
      }
    }
    return is_intact;
  }

 private:
  struct Copy {
    at::Tensor host, values;
    bool is_download;
    Point point;
  };

  static at::Tensor Bytes(const at::Tensor& tensor) {
    return tensor.contiguous().view(-1).view(at::kByte);
  }

  std::mutex mutex_;
  std::list<Copy> copies_;
};

inline PendingCopies& pending = *new PendingCopies;  // outlives the interpreter

inline void WaitFor(const Clock& queued) {
  const DeviceWork work;
  ++waits;
  // The copies come first, or another thread's query could succeed too early.
  const bool is_intact = pending.Complete(queued);
  order.MarkComplete(queued);
  TORCH_CHECK(is_intact, "pinned memory changed during its upload");
}

inline void WaitForStream(StreamId stream) {
  const DeviceWork work;
  TORCH_CHECK(!order.IsCapturing(stream),
              "the host cannot wait for a stream that is capturing");
  WaitFor(order.Queued(stream));
}

}  // namespace counting
