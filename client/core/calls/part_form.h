// Checks what a part carries besides plain values, and chooses its wire::Form.
#pragma once

#include "absl/status/status.h"
#include "client/core/calls/call.h"
#include "paramo/tensor.h"

namespace paramo::client {

// `part` has its handle, values and split. Checking here keeps a bad assign
// from being applied on some shards only. Errors: INVALID_ARGUMENT
absl::Status SetForm(const PullPart& in, Part& part);
absl::Status SetForm(const PushPart& in, Part& part);

}  // namespace paramo::client
