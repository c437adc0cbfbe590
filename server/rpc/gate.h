// Takes refused calls out of a client's bytes before nghttp2 sees them. Opening
// and closing a stream there costs a third as much as a small lookup.
//
// The gate reads all headers, because HPACK's state spans the connection. It
// gives nghttp2 placeholders for them, and all other frames unchanged. HTTP/2
// allows gaps in the stream numbers, so a removed call leaves no trace there.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "server/rpc/header_reader.h"

namespace paramo::rpc {

inline constexpr size_t kFrameHeaderBytes = 9;
inline constexpr size_t kHeaderBytesMax = size_t{64} << 10;  // compressed

// Threads: one.
class Gate {
 public:
  struct Receiver {
    // Precedes each HEADERS frame. `request` is empty, unless the frame starts
    // a call that has arrived whole. Only then may an error refuse the call.
    absl::FunctionRef<absl::Status(const Headers&, absl::string_view request)>
        screen;
    // Takes the bytes for nghttp2.
    absl::FunctionRef<absl::Status(absl::string_view bytes)> pass;
  };

  // Errors: INVALID_ARGUMENT for malformed headers, and those of `pass`. The
  // connection must then be closed.
  absl::Status Receive(absl::string_view bytes, const Receiver& receiver);
  // Appends whole frames: the responses to the refused calls.
  void Produce(std::string& output);

 private:
  struct Frame {
    static Frame Parse(absl::string_view header);
    void Write(char* header) const;

    uint32_t size = 0;
    uint8_t type = 0;
    uint8_t flags = 0;
    uint32_t stream = 0;
  };
  enum class Use { kPass, kDrop, kReadHeaders };

  // Each takes what it has handled out of `bytes`.
  absl::Status BeginFrame(absl::string_view& bytes, const Receiver& receiver);
  absl::Status ReadHeaders(absl::string_view& bytes, const Receiver& receiver);
  absl::Status Screen(absl::string_view& bytes, const Receiver& receiver);
  absl::string_view TakeRequest(absl::string_view& bytes) const;
  bool Collect(absl::string_view& bytes, size_t size, absl::string_view& whole);

  void Refuse(const absl::Status& status, size_t request_bytes);

  Frame frame_;
  Use use_ = Use::kPass;
  size_t bytes_left_ = 24;  // to pass or drop; at first, the client's preface
  std::string part_;        // of a frame's header, or of its compressed headers
  bool is_part_whole_ = false;

  HeaderReader reader_;
  Frame opening_;  // the last HEADERS frame
  bool expects_continuation_ = false;
  std::string block_;
  uint32_t last_stream_ = 0;
  uint32_t last_passed_stream_ = 0;

  absl::Status last_refusal_;
  std::string refusal_frame_;
  std::string output_;
  uint32_t removed_bytes_ = 0;  // not yet returned to the client's window
};

}  // namespace paramo::rpc
