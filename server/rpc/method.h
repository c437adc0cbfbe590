// What a service provides for each of its methods.
#pragma once

#include <functional>
#include <memory>
#include <string>

#include "absl/container/flat_hash_map.h"
#include "server/rpc/call.h"

namespace paramo::rpc {

// Has `handler` or `answer`. The functions run on an event loop, and must not
// block.
struct Method {
  // Gets the first message of a call.
  std::function<void(std::shared_ptr<Call>, std::string request)> handler =
      nullptr;
  // Returns the reply to each message, until the client ends the call.
  std::function<std::string(const std::string& request)> answer = nullptr;
};

// By path, such as "/paramo.v1.Serving/Lookup".
using Methods = absl::flat_hash_map<std::string, Method>;

}  // namespace paramo::rpc
