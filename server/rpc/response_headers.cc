#include "server/rpc/response_headers.h"

#include <array>

#include "server/rpc/grpc_format.h"

namespace paramo::rpc {
namespace {

// `name` is a literal. nghttp2 copies the value.
nghttp2_nv MakeHeader(absl::string_view name, absl::string_view value) {
  const auto bytes = [](absl::string_view text) {
    return reinterpret_cast<uint8_t*>(const_cast<char*>(text.data()));
  };
  return {bytes(name), bytes(value), name.size(), value.size(),
          NGHTTP2_NV_FLAG_NO_COPY_NAME};
}

}  // namespace

void ResponseHeaders::SubmitStart(nghttp2_session* http, int32_t stream,
                                  const nghttp2_data_provider& data) {
  const std::array headers = {
      MakeHeader(":status", "200"),
      MakeHeader("content-type", "application/grpc"),
      MakeHeader("grpc-accept-encoding", kAcceptedEncodings)};
  nghttp2_submit_response(http, stream, headers.data(), headers.size(), &data);
}

void ResponseHeaders::SubmitTrailers(nghttp2_session* http, int32_t stream,
                                     const absl::Status& status) {
  const std::string code = std::to_string(status.raw_code());
  const std::array headers = {MakeHeader("grpc-status", code),
                              MakeHeader("grpc-message", EncodeText(status))};
  nghttp2_submit_trailer(http, stream, headers.data(),
                         headers.size() - (status.ok() ? 1 : 0));
}

void ResponseHeaders::SubmitOnlyStatus(nghttp2_session* http, int32_t stream,
                                       absl::string_view http_status,
                                       const absl::Status& status) {
  const std::string code = std::to_string(status.raw_code());
  const std::array headers = {
      MakeHeader(":status", http_status),
      MakeHeader("content-type", "application/grpc"),
      MakeHeader("grpc-accept-encoding", kAcceptedEncodings),
      MakeHeader("grpc-status", code),
      MakeHeader("grpc-message", EncodeText(status))};
  nghttp2_submit_response(http, stream, headers.data(),
                          headers.size() - (status.ok() ? 1 : 0), nullptr);
}

// The result has no meaning for OK, whose text is not sent.
const std::string& ResponseHeaders::EncodeText(const absl::Status& status) {
  if (!status.ok() && status != last_error_) {
    last_error_ = status;
    last_error_text_ = EncodeStatusText(status.message());
  }
  return last_error_text_;
}

}  // namespace paramo::rpc
