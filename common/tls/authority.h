// A certificate authority in a directory with ca.crt, ca.key, ca.crl and the
// record of issued.h.
// Errors of all functions name the file. Keys are ECDSA P-256 with mode 0600.
#pragma once

#include <cstddef>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "common/tls/identity.h"
#include "common/tls/trust.h"

namespace paramo::tls {

inline constexpr int kCertificateDays = 365;
inline constexpr int kAuthorityDays = 3650;

// Writes a TLS directory. An existing one is renewed, and keeps trusting its
// other roots.
// Errors: ALREADY_EXISTS       `directory` has another identity or is a CA
//         FAILED_PRECONDITION  it trusts only authorities newer than this one
absl::Status IssueCertificate(const std::string& authority,
                              const Identity& identity, int days,
                              const std::string& directory);

// The identity of a TLS directory's certificate, whether or not that is valid.
absl::StatusOr<Identity> ReadIdentity(const std::string& directory);

// Creates the authority `root`/ca unless it exists, and issues `root`/node,
// admin, trainer and reader.
// Errors: FAILED_PRECONDITION  one of them is from another authority; nothing
//                              is changed
absl::Status IssueClusterCertificates(const std::string& root,
                                      int days = kCertificateDays);

// Gives a TLS directory the authority's root and revocation list. It does not
// read ca.key.
// Errors: INVALID_ARGUMENT  the directory's own certificate would be invalid
absl::Status TrustAuthority(const std::string& authority,
                            const std::string& directory, OtherRoots others);

enum class RevokeScope { kCertificate, kIdentity };

struct Revocation {
  std::string identity;  // empty if the certificate states none
  size_t added = 0;      // certificates that were not in ca.crl before
  // Files of the identity's recorded certificates that remain valid, or that
  // cannot be read.
  std::vector<std::string> valid;
  bool record_complete = false;  // false if the authority predates its record
};

// Adds the certificate in `file` to the authority's ca.crl, and with kIdentity
// every recorded certificate of the same identity.
// Errors: INVALID_ARGUMENT  another authority issued it
absl::StatusOr<Revocation> RevokeCertificate(const std::string& authority,
                                             const std::string& file,
                                             RevokeScope scope);

}  // namespace paramo::tls
