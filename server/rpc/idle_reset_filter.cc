#include "server/rpc/idle_reset_filter.h"

#include <nghttp2/nghttp2.h>

#include <algorithm>

#include "common/base/status.h"

namespace paramo::rpc {
namespace {

constexpr char kUnknownFrameType = '\xff';

uint32_t ParseBigEndian(absl::string_view bytes) {
  uint32_t value = 0;
  for (const unsigned char byte : bytes) value = value << 8 | byte;
  return value;
}

}  // namespace

absl::Status IdleResetFilter::Receive(absl::string_view bytes, Pass pass) {
  size_t passed = 0;
  for (size_t at = 0; at < bytes.size();) {
    if (payload_bytes_left_ != 0) {
      const size_t skipped = std::min(payload_bytes_left_, bytes.size() - at);
      payload_bytes_left_ -= skipped;
      at += skipped;
      continue;
    }
    const size_t copied =
        bytes.copy(&header_[header_bytes_], header_.size() - header_bytes_, at);
    header_bytes_ += copied;
    at += copied;
    const bool is_complete = header_bytes_ == header_.size();
    const bool is_changed = is_complete && BeginFrame();
    if (copied == header_.size() && !is_changed) continue;
    // The copy replaces a header that has changed, or that arrives in parts.
    PARAMO_RETURN_IF_ERROR(pass(bytes.substr(passed, at - copied - passed)));
    passed = at;
    if (is_complete) {
      PARAMO_RETURN_IF_ERROR(pass({header_.data(), header_.size()}));
    }
  }
  return pass(bytes.substr(passed));
}

// A frame's header has the length in 3 bytes, the type, the flags, and the
// stream in 4 bytes.
bool IdleResetFilter::BeginFrame() {
  char& type = header_[3];
  const uint32_t stream = ParseBigEndian({&header_[5], 4}) & INT32_MAX;
  header_bytes_ = 0;
  payload_bytes_left_ = ParseBigEndian({header_.data(), 3});
  if (type == NGHTTP2_HEADERS) {
    last_opened_stream_ = std::max(last_opened_stream_, stream);
  }
  if (type != NGHTTP2_RST_STREAM || stream <= last_opened_stream_) return false;
  type = kUnknownFrameType;
  return true;
}

}  // namespace paramo::rpc
