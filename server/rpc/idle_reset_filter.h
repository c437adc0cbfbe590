// gRPC's C++ and Python clients also reset a call that ends before they have
// sent its headers. gRPC's server ignores such a frame, but nghttp2 closes the
// connection, as HTTP/2 prescribes. That would fail all other calls on it.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "absl/strings/string_view.h"

namespace paramo::rpc {

// Gives a RST_STREAM for a stream that was never opened an unknown frame type,
// which nghttp2 ignores. No other byte changes. Threads: one.
class IdleResetFilter {
 public:
  using Pass = absl::FunctionRef<absl::Status(absl::string_view bytes)>;

  // Passes on the next bytes of a client. Errors: those of `pass`
  absl::Status Receive(absl::string_view bytes, Pass pass);

 private:
  // Returns whether it has changed the header.
  bool BeginFrame();

  std::array<char, 9> header_ = {};  // of the next frame
  size_t header_bytes_ = 0;          // received so far
  size_t payload_bytes_left_ = 24;   // at first, the client's preface
  uint32_t last_opened_stream_ = 0;
};

}  // namespace paramo::rpc
