// What a TLS directory trusts: the roots in ca.crt and the revocation lists.
// During a rotation it holds those of two authorities.
#pragma once

#include <string>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "common/tls/material.h"

namespace paramo::tls {

enum class OtherRoots { kKeep, kRemove };

// Returns the roots and lists that `directory` needs to trust the authority as
// well. Only the lists to be written are included: the authority's is ca.crl,
// and another issuer's that had this name moves to ca-ISSUER.crl. A missing or
// unparsable file of `directory` is replaced.
// Errors: those of reading the authority's ca.crt and ca.crl
absl::StatusOr<PemFiles> MergeTrust(const std::string& authority,
                                    const std::string& directory,
                                    OtherRoots others);

// Writes the lists and then the roots, so no revoked certificate is accepted
// in between.
absl::Status WriteTrust(const PemFiles& files, const std::string& directory);

}  // namespace paramo::tls
