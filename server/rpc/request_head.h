// The headers of one call, as gRPC's protocol interprets them.
#pragma once

#include <cstddef>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "absl/time/time.h"
#include "server/rpc/grpc_format.h"
#include "server/rpc/method.h"

namespace paramo::rpc {

// nghttp2 has already checked the syntax of the headers. Threads: one.
class RequestHead {
 public:
  // `methods` must outlive this object.
  void Add(absl::string_view name, absl::string_view value,
           const Methods& methods);

  // Errors: INVALID_ARGUMENT    not a POST, or not gRPC's content type
  //         RESOURCE_EXHAUSTED  too much metadata
  //         UNIMPLEMENTED       no such method
  absl::Status Check() const;
  // It is "200" for a gRPC call, even if the call fails.
  absl::string_view http_status() const;

  // Not null if Check succeeds.
  const Methods::value_type* method() const { return method_; }
  absl::Duration timeout() const { return timeout_; }
  Encoding encoding() const { return encoding_; }

 private:
  const Methods::value_type* method_ = nullptr;
  absl::Duration timeout_ = absl::InfiniteDuration();
  Encoding encoding_ = Encoding::kIdentity;
  bool is_post_ = false;
  bool is_grpc_ = false;
  size_t bytes_ = 0;
};

}  // namespace paramo::rpc
