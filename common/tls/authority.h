// A certificate authority in a directory with ca.crt, ca.key and ca.crl.
// Errors of all functions name the file. Keys are ECDSA P-256 with mode 0600.
#pragma once

#include <string>

#include "absl/status/status.h"
#include "common/tls/identity.h"

namespace paramo::tls {

inline constexpr int kCertificateDays = 365;
inline constexpr int kAuthorityDays = 3650;

// Writes a TLS directory. An existing one is renewed.
// Errors: ALREADY_EXISTS  `directory` belongs to another identity or is a CA
absl::Status IssueCertificate(const std::string& authority,
                              const Identity& identity, int days,
                              const std::string& directory);

// Creates the authority `root`/ca unless it exists, and issues `root`/node,
// admin, trainer and reader.
absl::Status IssueClusterCertificates(const std::string& root,
                                      int days = kCertificateDays);

// Adds the certificate in `file` to the authority's ca.crl.
// Errors: INVALID_ARGUMENT  another authority issued it
absl::Status RevokeCertificate(const std::string& authority,
                               const std::string& file);

}  // namespace paramo::tls
