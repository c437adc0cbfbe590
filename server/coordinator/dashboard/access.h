// Decides who may read the dashboard.
#pragma once

#include <optional>
#include <string>

#include "absl/status/status.h"
#include "common/http/http_server.h"
#include "common/transport/address.h"

namespace paramo {

// Errors: FAILED_PRECONDITION  no password file, and `listen` is not loopback
//         INVALID_ARGUMENT     the file does not hold one usable password
//         those of the file system
absl::Status CheckDashboardAccess(const Address& listen,
                                  const std::string& password_file);

// Returns the refusal, if any. Reads the file each time, so that a new password
// applies at once.
std::optional<HttpResponse> RefuseDashboardRequest(
    const HttpRequest& request, const std::string& password_file);

}  // namespace paramo
