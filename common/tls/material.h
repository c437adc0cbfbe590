// The validated contents of a TLS directory at one moment.
#pragma once

#include <openssl/types.h>

#include <map>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "common/tls/identity.h"

namespace paramo::tls {

struct PemFiles {
  std::string roots;                        // ca.crt
  std::string chain;                        // tls.crt, leaf first
  std::string key;                          // tls.key
  std::map<std::string, std::string> crls;  // *.crl, by file name

  // Errors: those of the file system, with the path
  static absl::StatusOr<PemFiles> Read(const std::string& directory);
  bool operator==(const PemFiles&) const = default;
};

// Immutable, and shared by the connections that were made with it.
// Threads: any.
struct Material {
  // Errors: INVALID_ARGUMENT naming the file and its fault
  static absl::StatusOr<std::shared_ptr<const Material>> Parse(
      const PemFiles& files);

  // Returns the identity of a peer that has completed a handshake. `pem` is its
  // chain, leaf first. Validity periods are checked only by the handshake, so
  // that a connection outlives the renewal of its certificate.
  // Errors: UNAUTHENTICATED  untrusted, revoked, or without an identity
  absl::StatusOr<Identity> CheckPeer(const std::string& pem) const;

  // Written again from the parsed objects, so gRPC gets only what was checked.
  std::string roots;
  std::string chain;
  std::string key;

  Identity identity;
  absl::Time expiry;     // the earliest in tls.crt
  absl::Time ca_expiry;  // of the root that signed it
  // For either end of a connection; requires a certificate from the peer.
  std::shared_ptr<SSL_CTX> context;
  std::vector<std::shared_ptr<X509_CRL>> crls;
};

}  // namespace paramo::tls
