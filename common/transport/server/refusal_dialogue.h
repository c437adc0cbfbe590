// Tells a client why it is not served, in the client's own protocol. A gRPC
// client takes a closed connection for an outage, and would keep retrying.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>

#include "absl/strings/string_view.h"

namespace paramo {

// The server's side of one connection. Every gRPC call gets PERMISSION_DENIED,
// and an HTTP/1 request gets 403. Only the headers of HTTP/2 frames are parsed,
// so a refused client reaches neither gRPC nor a handler.
class RefusalDialogue {
 public:
  explicit RefusalDialogue(absl::string_view message);

  // Takes the next bytes from the client, and returns those to send to it.
  std::string Respond(absl::string_view received);

 private:
  enum class Protocol { kUnknown, kHttp1, kHttp2 };

  std::string RespondToStart();
  std::string RespondToFrame();

  std::string message_;
  Protocol protocol_ = Protocol::kUnknown;
  std::string header_;  // the incomplete header of the next frame
  size_t bytes_to_skip_ = 0;
};

}  // namespace paramo
