// The headers and trailers of gRPC's responses.
#pragma once

#include <nghttp2/nghttp2.h>

#include <cstdint>
#include <string>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"

namespace paramo::rpc {

// Each function queues a HEADERS frame in `http`. Threads: one.
class ResponseHeaders {
 public:
  // Precedes the messages that `data` provides.
  static void SubmitStart(nghttp2_session* http, int32_t stream,
                          const nghttp2_data_provider& data);
  // Follows the messages.
  void SubmitTrailers(nghttp2_session* http, int32_t stream,
                      const absl::Status& status);
  // The whole response of a call without a message.
  void SubmitOnlyStatus(nghttp2_session* http, int32_t stream,
                        absl::string_view http_status,
                        const absl::Status& status);

 private:
  const std::string& EncodeText(const absl::Status& status);

  // Under overload, most calls end with the same status.
  absl::Status last_error_;
  std::string last_error_text_;
};

}  // namespace paramo::rpc
