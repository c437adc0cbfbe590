// Reading and replacing the files of an authority or a TLS directory.
// Errors of all functions name the file.
#pragma once

#include <filesystem>
#include <string>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "common/tls/x509.h"

namespace paramo::tls {

bool FileExists(const std::string& path);

// Replaces the file atomically, because running processes reload it. Creates
// its directory. A *.key file gets mode 0600.
absl::Status WritePemFile(const std::filesystem::path& path,
                          const std::string& pem);

// Returns the first certificate of the file.
absl::StatusOr<Owned<X509>> ReadCertificate(const std::string& path);

}  // namespace paramo::tls
