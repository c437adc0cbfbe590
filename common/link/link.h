// A byte stream between two processes. Links know nothing of groups or the
// coordinator.
#pragma once

#include <poll.h>

#include <cstddef>
#include <span>

#include "absl/status/statusor.h"

namespace paramo::link {

// No call blocks. Each returns the number of bytes moved, or 0 if the caller
// must first wait for ReadEvent or WriteEvent. The link chooses those events,
// so a wrapper such as TLS can run its handshake inside Read and Write.
//
// Errors:  the connection could not be made, or the peer closed it.
// Threads: one at a time.
class Link {
 public:
  virtual ~Link() = default;

  // `bytes` is not empty.
  virtual absl::StatusOr<size_t> Read(std::span<std::byte> bytes) = 0;
  virtual absl::StatusOr<size_t> Write(std::span<const std::byte> bytes) = 0;

  virtual pollfd ReadEvent() const = 0;
  virtual pollfd WriteEvent() const = 0;
};

}  // namespace paramo::link
