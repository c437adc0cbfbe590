// Where gRPC's own messages go. By default, only its errors reach stderr.
#pragma once

namespace paramo {

// Sends gRPC's messages to Paramo's log at level debug, except for the causes
// of failed TLS handshakes, which are warnings. Call before gRPC is used.
void RedirectGrpcLog();

// Hides gRPC's messages about normal events. Call before RedirectGrpcLog.
void QuietenGrpcLog();

}  // namespace paramo
