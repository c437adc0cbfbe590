// Keeps a server out of a cluster that is too old for it. The coordinator of
// such a cluster would accept any server.
#pragma once

#include <cstdint>
#include <memory>

#include "absl/status/status.h"
#include "absl/time/time.h"

namespace grpc {
class Channel;
}  // namespace grpc

namespace paramo {

class ClientExecutor;

// Checks the release of the coordinator at `channel`, and those of its live
// servers other than `server_id`. Each of two requests may take `timeout`.
// Errors: FAILED_PRECONDITION             one is too old; with the upgrade step
//         UNAVAILABLE, DEADLINE_EXCEEDED  the coordinator does not answer
absl::Status CheckClusterRelease(ClientExecutor& executor,
                                 const std::shared_ptr<grpc::Channel>& channel,
                                 uint32_t server_id, absl::Duration timeout);

}  // namespace paramo
