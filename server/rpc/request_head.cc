#include "server/rpc/request_head.h"

#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "server/rpc/http2_limits.h"

namespace paramo::rpc {
namespace {

constexpr size_t kHeaderOverheadBytes = 32;  // RFC 9113, section 6.5.2

// "application/grpc-web" is another protocol.
bool IsGrpcContentType(absl::string_view type) {
  return absl::ConsumePrefix(&type, "application/grpc") &&
         (type.empty() || type.front() == '+' || type.front() == ';');
}

}  // namespace

void RequestHead::Add(absl::string_view name, absl::string_view value,
                      const Methods& methods) {
  bytes_ += name.size() + value.size() + kHeaderOverheadBytes;
  if (name == ":path") {
    const auto found = methods.find(value);
    method_ = found == methods.end() ? nullptr : &*found;
  } else if (name == ":method") {
    is_post_ = value == "POST";
  } else if (name == "content-type") {
    is_grpc_ = IsGrpcContentType(value);
  } else if (name == "grpc-timeout") {
    timeout_ = ParseTimeout(value);
  } else if (name == "grpc-encoding") {
    encoding_ = ParseEncoding(value);
  }
}

absl::Status RequestHead::Check() const {
  if (!is_grpc_) {
    return absl::InvalidArgumentError(
        "the content type must be application/grpc; HTTP health checks go to "
        "--metrics-listen");
  }
  if (!is_post_) return absl::InvalidArgumentError("the method must be POST");
  if (bytes_ > kMetadataBytesPerCallMax) {
    return absl::ResourceExhaustedError(
        absl::StrCat("the metadata has ", bytes_, " bytes; the limit is ",
                     kMetadataBytesPerCallMax));
  }
  if (method_ == nullptr) {
    return absl::UnimplementedError("a serving process has no such method");
  }
  return absl::OkStatus();
}

absl::string_view RequestHead::http_status() const {
  if (!is_grpc_) return "415";
  return is_post_ ? "200" : "405";
}

}  // namespace paramo::rpc
