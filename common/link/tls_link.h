// Mutual TLS on top of another link.
#pragma once

#include <functional>
#include <memory>
#include <string>

#include "common/link/link.h"
#include "common/tls/credentials_ptr.h"
#include "common/tls/identity.h"

namespace paramo::link {

struct Security {
  tls::CredentialsPtr credentials = nullptr;
  std::string group = {};  // the peer must be allowed to join it
};

enum class Side { kConnecting, kAccepting };

// Returns `plain` itself without credentials. Otherwise the first Read or Write
// progresses only while the peer also calls one, and a Write that returned 0
// must be repeated with the same bytes, which more bytes may follow.
std::unique_ptr<Link> Secure(std::unique_ptr<Link> plain,
                             const Security& security, Side side);

// Gets a trusted peer, and its certificates as PEM. An error fails the link.
using AdmitPeer = std::function<absl::Status(const tls::Identity& peer,
                                             const std::string& chain)>;

enum class HttpVersion { k1, k2 };

// Like Secure, for an HTTP or gRPC client, which may use TLS 1.2 or 1.3.
std::unique_ptr<Link> AcceptTlsClient(std::unique_ptr<Link> plain,
                                      const tls::CredentialsPtr& credentials,
                                      AdmitPeer admit,
                                      HttpVersion http = HttpVersion::k2);

}  // namespace paramo::link
