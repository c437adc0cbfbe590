// Lets a thread stop waiting for a store that does not respond.
#pragma once

#include <functional>
#include <memory>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "common/blob/blob_store.h"

namespace paramo {

class OperationRunner;

// Runs each operation of its stores on a separate thread. A system call on a
// hung network file system cannot be cancelled, so an interrupted operation is
// abandoned instead. It owns its buffers, and may still take effect later.
//
// Threads: any.
class StoreInterrupter {
 public:
  using OpenStore = std::function<absl::StatusOr<std::unique_ptr<BlobStore>>()>;

  StoreInterrupter();

  // Wraps the store that `open` returns. `open` can be abandoned too, so it
  // must own everything that it uses. `on_return` is called on the calling
  // thread after each method of the store that accesses it.
  absl::StatusOr<std::unique_ptr<BlobStore>> Open(
      const OpenStore& open, std::function<void()> on_return = [] {}) const;

  // After `grace`, all current and later operations fail with CANCELLED. The
  // grace period leaves time to clean up in a store that responds.
  void Interrupt(absl::Duration grace) const;

  // How long the oldest operation in progress has taken so far, or zero.
  absl::Duration LongestWait() const;

  // The CPU time of the operations that have ended since the last call.
  absl::Duration TakeCpuTime() const;

 private:
  // Shared with the stores and with abandoned operations.
  std::shared_ptr<OperationRunner> runner_;
};

}  // namespace paramo
