// Takes refused calls out of a client's bytes before nghttp2 sees them. Opening
// and closing a stream there costs a third as much as a small lookup.
//
// The gate reads all headers, because HPACK's state spans the connection. It
// gives nghttp2 placeholders for them. HTTP/2 allows gaps in the stream
// numbers, so a removed call leaves no trace there.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "server/rpc/frame.h"
#include "server/rpc/header_reader.h"

namespace paramo::rpc {

inline constexpr size_t kHeaderBytesMax = size_t{64} << 10;  // compressed

// Threads: one.
class Gate {
 public:
  struct Receiver {
    // Precedes each HEADERS frame. `request` is empty, unless the frame starts
    // a call that has arrived whole. Only then may it return true, which
    // removes the call.
    absl::FunctionRef<bool(uint32_t stream, const Headers&,
                           absl::string_view request)>
        screen;
    // Takes the bytes for nghttp2.
    absl::FunctionRef<absl::Status(absl::string_view bytes)> pass;
  };

  // Errors: INVALID_ARGUMENT for malformed headers, and those of `pass`. The
  // connection must then be closed.
  absl::Status Receive(absl::string_view bytes, const Receiver& receiver);

 private:
  enum class Use { kPass, kDrop, kReadHeaders };

  // Each takes what it has handled out of `bytes`.
  bool TakeCredit(absl::string_view& bytes);
  absl::Status BeginFrame(absl::string_view& bytes, const Receiver& receiver);
  absl::Status ReadHeaders(absl::string_view& bytes, const Receiver& receiver);
  absl::Status Screen(absl::string_view& bytes, const Receiver& receiver);
  absl::string_view TakeRequest(absl::string_view& bytes) const;
  bool Collect(absl::string_view& bytes, size_t size, absl::string_view& whole);

  absl::Status PassCredit(const Receiver& receiver);

  Frame frame_;
  Use use_ = Use::kPass;
  size_t bytes_left_ = 24;  // to pass or drop; at first, the client's preface
  std::string part_;        // of a frame's header, or of its compressed headers
  bool is_part_whole_ = false;
  uint32_t credit_ = 0;  // for the connection's window, and not yet passed

  HeaderReader reader_;
  Frame opening_;  // the last HEADERS frame
  bool expects_continuation_ = false;
  std::string block_;
  uint32_t last_stream_ = 0;
  uint32_t last_passed_stream_ = 0;
};

}  // namespace paramo::rpc
