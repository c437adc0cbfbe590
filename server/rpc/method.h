// What a service provides for each of its methods.
#pragma once

#include <cstddef>
#include <functional>
#include <memory>
#include <string>

#include "absl/container/flat_hash_map.h"
#include "server/rpc/call.h"
#include "server/rpc/grpc_format.h"

namespace paramo::rpc {

// What is known of a call when its request begins to arrive.
struct Preview {
  absl::Duration now;
  absl::Duration timeout;
  // How long the connection's replies currently wait for the network.
  absl::Duration reply_delay;
  size_t request_bytes = 0;  // 0 if not yet known
  bool has_priority = false;
};
// An error refuses the call, whose request is then discarded without a copy.
using Admit = std::function<absl::Status(const Preview& preview)>;

// Has `handler` or `answer`. The functions run on an event loop, and must not
// block.
struct Method {
  // `bytes` begin a message, with its prefix.
  bool HasPriority(absl::string_view bytes) const {
    return has_priority != nullptr &&
           has_priority(absl::ClippedSubstr(bytes, sizeof(MessagePrefix)));
  }

  Admit admit = nullptr;
  // Gets the first bytes of a request, possibly none.
  bool (*has_priority)(absl::string_view first_bytes) = nullptr;
  // If this is set, a refusal also applies to later calls of the same read,
  // unless they have priority, more time or a smaller request. `admit` does not
  // see those calls, so this function receives their number.
  std::function<void(size_t calls)> count_refusals = nullptr;
  // Lets admitted calls without priority wait in a CallBuffer.
  bool may_be_buffered = false;
  // Gets the first message of a call.
  std::function<void(std::shared_ptr<Call>, std::string request)> handler =
      nullptr;
  // Returns the reply to each message, until the client ends the call.
  std::function<std::string(const std::string& request)> answer = nullptr;
};

// By path, such as "/paramo.v1.Serving/Lookup".
using Methods = absl::flat_hash_map<std::string, Method>;

}  // namespace paramo::rpc
