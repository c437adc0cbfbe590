// Connects gRPC's TLS handshake to common/tls.
#pragma once

#include <functional>
#include <memory>
#include <string>

#include "absl/status/status.h"
#include "common/tls/credentials_ptr.h"

namespace grpc {
class Channel;
class ChannelArguments;
namespace experimental {
class CertificateVerifier;
}
}  // namespace grpc

namespace paramo {

// With `tls`, the channel accepts only a node and keeps presenting the
// certificate that is current now.
std::shared_ptr<grpc::Channel> DialNode(const std::string& address,
                                        grpc::ChannelArguments& arguments,
                                        const tls::CredentialsPtr& tls);

// Runs after OpenSSL has verified the peer's chain; an error fails the
// handshake.
using PeerCheck = std::function<absl::Status(const std::string& chain_pem)>;
std::shared_ptr<grpc::experimental::CertificateVerifier> MakePeerVerifier(
    PeerCheck check);

// Adds the likely cause if `status` says that a handshake failed, which gRPC
// reports without one.
absl::Status ExplainHandshake(const absl::Status& status,
                              const tls::CredentialsPtr& tls);

}  // namespace paramo
