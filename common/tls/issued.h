// An authority's record of its certificates: a copy of each in `issued/`, named
// IDENTITY@SERIAL.crt. Revocation finds an identity's certificates through it.
#pragma once

#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "common/tls/identity.h"
#include "common/tls/x509.h"

namespace paramo::tls {

// Marks the record of a new authority as complete. Releases before 0.3.0 kept
// none.
absl::Status StartRecord(const std::string& authority);
bool IsRecordComplete(const std::string& authority);

// Recording a certificate twice has no further effect.
absl::Status RecordCertificate(const std::string& authority,
                               const Identity& identity, X509* certificate);

// Returns the paths of the identity's recorded certificates, sorted.
// Errors: those of the file system
absl::StatusOr<std::vector<std::string>> ListRecorded(
    const std::string& authority, const Identity& identity);

}  // namespace paramo::tls
