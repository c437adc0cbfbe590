// Authenticates and authorizes every RPC of a server before its handler runs.
#pragma once

#include <memory>
#include <string>

#include "absl/status/statusor.h"
#include "common/base/descriptor.h"
#include "common/base/periodic_thread.h"
#include "common/metrics/metrics.h"
#include "common/tls/credentials_ptr.h"
#include "common/tls/identity.h"

namespace grpc {
class ServerContextBase;
class ServerCredentials;
}  // namespace grpc

namespace paramo {

// Returns an anonymous identity if the server does not use TLS.
tls::Identity CallerOf(const grpc::ServerContextBase& context);

// Owns the thread that reloads the certificates. gRPC's own file watcher aborts
// on an empty file and breaks on a mismatched pair, so it watches in-memory
// files that only ever hold validated contents.
//
// Life: outlives the gRPC server. Threads: any.
class AccessControl {
 public:
  // Errors: INVALID_ARGUMENT  the certificate does not have the role node
  static absl::StatusOr<std::unique_ptr<AccessControl>> Start(
      tls::CredentialsPtr credentials, MetricsRegistry& metrics);

  std::shared_ptr<grpc::ServerCredentials> MakeServerCredentials() const;

  // Returns false once the caller's certificate is revoked or its CA is
  // removed.
  bool IsStillTrusted(const grpc::ServerContextBase& context) const;

  // Authorizes a call for a server that does its own handshakes. `chain` has
  // the caller's certificates as PEM, and `path` is "/package.Service/Method".
  // Errors: UNAUTHENTICATED, PERMISSION_DENIED
  absl::Status Authorize(const std::string& chain, const tls::Identity& caller,
                         absl::string_view path) const;
  const tls::CredentialsPtr& credentials() const { return credentials_; }

 private:
  class Gate;

  AccessControl(tls::CredentialsPtr credentials, MetricsRegistry& metrics);
  absl::Status Publish();
  absl::Duration Reload();

  const tls::CredentialsPtr credentials_;
  const std::shared_ptr<Gate> gate_;  // shared with gRPC
  Gauge& expiry_;
  Gauge& ca_expiry_;
  Gauge& failing_;

  // Used by thread_, which never changes the descriptors' numbers.
  std::shared_ptr<const tls::Material> published_;
  time_t version_ = 0;
  Descriptor roots_file_;
  Descriptor pair_file_;

  PeriodicThread thread_;
};

}  // namespace paramo
