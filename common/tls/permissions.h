// Which roles may call which RPC. A method without a row is denied.
#pragma once

#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "common/tls/identity.h"

namespace paramo::tls {

// `method` is "package.Service/Method".
// Errors: PERMISSION_DENIED, naming the roles that may call it
absl::Status CheckMethod(const Identity& caller, absl::string_view method);

// Whether calls are logged. `name` is the method without its service.
bool IsAudited(absl::string_view name);

}  // namespace paramo::tls
