// One connection of the RestServer.
#pragma once

#include <atomic>
#include <cstddef>
#include <functional>
#include <string>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "absl/time/time.h"
#include "common/base/descriptor.h"
#include "common/http/http_server.h"
#include "common/mem/budget.h"
#include "common/tls/credentials_ptr.h"
#include "common/tls/identity.h"
#include "common/transport/server/allowed_users.h"

namespace paramo::serving {

// For receiving a request, for waiting for a version or another shard, and for
// sending the response.
inline constexpr absl::Duration kRestTimeout = absl::Seconds(10);
// The proxy should close first. The longest fixed idle time of a common proxy
// is 600 s, in Google's load balancer.
inline constexpr absl::Duration kRestIdleTimeout = absl::Seconds(620);

// A request whose head has arrived. Valid during the call of the handler.
struct RestRequest {
  const std::string& method;
  const std::string& path;
  const tls::Identity& caller;
  const std::string& chain;  // the caller's certificates as PEM
  // Returns a header's value, or an empty string.
  std::function<std::string(const char* name)> header;
  // Receives and decompresses the body of a POST. Call it at most once.
  // Errors: OUT_OF_RANGE        above RestOptions::body_bytes_max
  //         RESOURCE_EXHAUSTED  above RestOptions::bodies_bytes_max
  //         INVALID_ARGUMENT    malformed, incomplete or late
  std::function<absl::StatusOr<absl::string_view>()> read_body;
  // Whether the client has reset the connection.
  std::function<bool()> is_cancelled;
  // Whether the client has closed the connection, and not only its sending
  // direction. Finding that out can take a few milliseconds. Call it only after
  // read_body.
  std::function<bool()> has_closed;
};

struct RestOptions {
  std::function<HttpResponse(const RestRequest&)> handler;  // on any thread
  size_t body_bytes_max = 0;
  size_t bodies_bytes_max = 0;  // of all connections
  absl::Duration connection_age_max;
  tls::CredentialsPtr tls;  // if set, a client needs a certificate
  AllowedUsers users = {};  // without TLS
};

// The state that all connections of a server share.
struct RestShared {
  const RestOptions options;
  const Descriptor stop;  // readable once the server stops
  Budget bodies{options.bodies_bytes_max};
  std::atomic<bool> draining = false;  // relaxed: orders nothing
};

// Answers requests until the connection ends. `socket` does not block.
void ServeRestConnection(Descriptor socket, RestShared& shared);

}  // namespace paramo::serving
