// Checks of a coordinator's options that change nothing and contact nobody.
#pragma once

#include <string>

#include "absl/status/status.h"

namespace paramo {

struct CoordinatorOptions;

// Where the embedded store is, within the data directory.
inline constexpr char kEmbeddedStorePath[] = "/store";

// Accepts a directory that has the embedded store, is empty, or does not exist.
// Errors: INVALID_ARGUMENT     `dir` is ""
//         FAILED_PRECONDITION  it has other files, such as a server's
absl::Status CheckStoreDirectory(const std::string& dir);

// Implements --check-config. Returns the error that Coordinator::Start would,
// except for a port or a store that is in use or damaged.
absl::Status PreflightCoordinator(const CoordinatorOptions& options);

// Errors: FAILED_PRECONDITION  TLS is on, but etcd or the dashboard would use
//                              plaintext between hosts, and no flag allows it
absl::Status CheckPlaintextBesideTls(const CoordinatorOptions& options);

}  // namespace paramo
