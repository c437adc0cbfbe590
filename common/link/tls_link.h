// Mutual TLS 1.3 on top of another link.
#pragma once

#include <memory>
#include <string>

#include "common/link/link.h"
#include "common/tls/credentials_ptr.h"

namespace paramo::link {

struct Security {
  tls::CredentialsPtr credentials = nullptr;
  std::string group = {};  // the peer must be allowed to join it
};

enum class Side { kConnecting, kAccepting };

// Returns `plain` itself without credentials. Otherwise the first Read or Write
// progresses only while the peer also calls one, and a Write that returned 0
// must be repeated with the same bytes.
std::unique_ptr<Link> Secure(std::unique_ptr<Link> plain,
                             const Security& security, Side side);

}  // namespace paramo::link
