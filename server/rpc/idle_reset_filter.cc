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
  while (!bytes.empty()) {
    if (payload_bytes_left_ != 0) {
      const absl::string_view part = bytes.substr(0, payload_bytes_left_);
      bytes.remove_prefix(part.size());
      payload_bytes_left_ -= part.size();
      PARAMO_RETURN_IF_ERROR(pass(part));
      continue;
    }
    const size_t copied =
        bytes.copy(&header_[header_bytes_], header_.size() - header_bytes_);
    bytes.remove_prefix(copied);
    header_bytes_ += copied;
    if (header_bytes_ < header_.size()) break;
    BeginFrame();
    PARAMO_RETURN_IF_ERROR(pass({header_.data(), header_.size()}));
  }
  return absl::OkStatus();
}

// A frame's header has the length in 3 bytes, the type, the flags, and the
// stream in 4 bytes.
void IdleResetFilter::BeginFrame() {
  char& type = header_[3];
  const uint32_t stream = ParseBigEndian({&header_[5], 4}) & INT32_MAX;
  header_bytes_ = 0;
  payload_bytes_left_ = ParseBigEndian({header_.data(), 3});
  if (type == NGHTTP2_HEADERS) {
    last_opened_stream_ = std::max(last_opened_stream_, stream);
  } else if (type == NGHTTP2_RST_STREAM && stream > last_opened_stream_) {
    type = kUnknownFrameType;
  }
}

}  // namespace paramo::rpc
