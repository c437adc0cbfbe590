#include "server/rpc/gate.h"

#include <nghttp2/nghttp2.h>

#include <algorithm>
#include <array>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"

namespace paramo::rpc {
namespace {

constexpr size_t kPriorityBytes = 5;
// An entry of HPACK's static table (RFC 7541, appendix A).
constexpr char kMethodPost = '\x83';

// Leaves the compressed headers. Returns false if the payload is too short.
bool RemovePaddingAndPriority(uint8_t flags, absl::string_view& payload) {
  size_t front = (flags & NGHTTP2_FLAG_PRIORITY) != 0 ? kPriorityBytes : 0;
  size_t back = 0;
  if ((flags & NGHTTP2_FLAG_PADDED) != 0) {
    ++front;
    if (!payload.empty()) back = static_cast<uint8_t>(payload.front());
  }
  if (front + back > payload.size()) return false;
  payload = payload.substr(front, payload.size() - front - back);
  return true;
}

absl::Status MalformedHeaders() {
  return absl::InvalidArgumentError("the client has sent malformed headers");
}

}  // namespace

absl::Status Gate::Receive(absl::string_view bytes, const Receiver& receiver) {
  while (!bytes.empty()) {
    if (use_ == Use::kReadHeaders) {
      PARAMO_RETURN_IF_ERROR(ReadHeaders(bytes, receiver));
    } else if (bytes_left_ == 0) {
      if (TakeCredit(bytes)) continue;
      PARAMO_RETURN_IF_ERROR(BeginFrame(bytes, receiver));
    } else {
      const absl::string_view part = bytes.substr(0, bytes_left_);
      bytes.remove_prefix(part.size());
      bytes_left_ -= part.size();
      if (use_ == Use::kPass) PARAMO_RETURN_IF_ERROR(receiver.pass(part));
    }
  }
  return PassCredit(receiver);
}

// gRPC's C++ client may enlarge the connection's window with every call. Such
// frames are added up, except invalid ones, which nghttp2 must report.
bool Gate::TakeCredit(absl::string_view& bytes) {
  if (bytes.size() < sizeof(WindowUpdate) || !is_part_whole_ ||
      expects_continuation_) {
    return false;
  }
  const Frame frame = Frame::Parse(bytes);
  if (frame.type != NGHTTP2_WINDOW_UPDATE || frame.stream != 0 ||
      frame.size != sizeof credit_) {
    return false;
  }
  const uint32_t credit = LoadBigEndian(&bytes[kFrameHeaderBytes]);
  if (credit == 0 || credit > INT32_MAX - credit_) return false;
  credit_ += credit;
  bytes.remove_prefix(sizeof(WindowUpdate));
  return true;
}

absl::Status Gate::PassCredit(const Receiver& receiver) {
  if (credit_ == 0) return absl::OkStatus();
  const WindowUpdate update = MakeWindowUpdate(std::exchange(credit_, 0));
  return receiver.pass({update.data(), update.size()});
}

absl::Status Gate::BeginFrame(absl::string_view& bytes,
                              const Receiver& receiver) {
  absl::string_view header;
  if (!Collect(bytes, kFrameHeaderBytes, header)) return absl::OkStatus();
  frame_ = Frame::Parse(header);
  const bool continues = frame_.type == NGHTTP2_CONTINUATION;
  if (continues != expects_continuation_ ||
      (continues && frame_.stream != opening_.stream)) {
    return MalformedHeaders();
  }
  if (continues || frame_.type == NGHTTP2_HEADERS) {
    if (block_.size() + frame_.size > kHeaderBytesMax) {
      return absl::InvalidArgumentError(absl::StrCat(
          "the headers of a call exceed ", kHeaderBytesMax, " bytes"));
    }
    use_ = Use::kReadHeaders;
    return ReadHeaders(bytes, receiver);
  }
  bytes_left_ = frame_.size;
  // Otherwise the credit would have to wait for the rest of this frame.
  if (frame_.size > bytes.size()) PARAMO_RETURN_IF_ERROR(PassCredit(receiver));
  // To nghttp2, a frame for a stream beyond its last one ends the connection.
  // But the client may not have the refusal of a removed call yet, and gRPC's
  // client also resets calls that end before it has sent their headers.
  const bool is_unknown = frame_.stream > last_passed_stream_;
  use_ = is_unknown && frame_.type != NGHTTP2_DATA ? Use::kDrop : Use::kPass;
  return use_ == Use::kPass ? receiver.pass(header) : absl::OkStatus();
}

absl::Status Gate::ReadHeaders(absl::string_view& bytes,
                               const Receiver& receiver) {
  absl::string_view block;
  if (!Collect(bytes, frame_.size, block)) return absl::OkStatus();
  use_ = Use::kPass;
  if (frame_.type == NGHTTP2_HEADERS) {
    opening_ = frame_;
    if (!RemovePaddingAndPriority(frame_.flags, block)) {
      return MalformedHeaders();
    }
  }
  expects_continuation_ = (frame_.flags & NGHTTP2_FLAG_END_HEADERS) == 0;
  if (expects_continuation_ || !block_.empty()) {
    block = block_.append(block.data(), block.size());
    if (expects_continuation_) return absl::OkStatus();
  }
  if (!reader_.Read(block)) return MalformedHeaders();
  block_.clear();
  return Screen(bytes, receiver);
}

absl::Status Gate::Screen(absl::string_view& bytes, const Receiver& receiver) {
  const uint32_t stream = opening_.stream;
  const int ends = opening_.flags & NGHTTP2_FLAG_END_STREAM;
  absl::string_view rest = bytes;
  absl::string_view request;
  if (stream > last_stream_ && stream % 2 == 1) {
    last_stream_ = stream;
    if (ends == 0) request = TakeRequest(rest);
  }
  if (receiver.screen(stream, reader_.headers(), request)) {
    bytes = rest;
    return absl::OkStatus();
  }
  last_passed_stream_ = std::max(last_passed_stream_, stream);
  std::array<char, kFrameHeaderBytes + 1> placeholder;
  const auto flags = static_cast<uint8_t>(ends | NGHTTP2_FLAG_END_HEADERS);
  Frame{1, NGHTTP2_HEADERS, flags, stream}.Write(placeholder.data());
  placeholder.back() = kMethodPost;
  return receiver.pass({placeholder.data(), placeholder.size()});
}

// Returns nothing unless the rest of the call directly follows its headers.
absl::string_view Gate::TakeRequest(absl::string_view& bytes) const {
  absl::string_view request;
  while (bytes.size() >= kFrameHeaderBytes) {
    const Frame frame = Frame::Parse(bytes);
    bytes.remove_prefix(kFrameHeaderBytes);
    if (frame.stream != opening_.stream || frame.size > bytes.size()) break;
    const absl::string_view payload = bytes.substr(0, frame.size);
    bytes.remove_prefix(frame.size);
    if (frame.type == NGHTTP2_WINDOW_UPDATE) continue;
    if (frame.type != NGHTTP2_DATA ||
        (frame.flags & NGHTTP2_FLAG_PADDED) != 0 ||
        (!request.empty() && !payload.empty())) {
      break;
    }
    if (request.empty()) request = payload;
    if ((frame.flags & NGHTTP2_FLAG_END_STREAM) != 0) return request;
  }
  return {};
}

// Returns whether `size` bytes have arrived. `whole` has them until the next
// call.
bool Gate::Collect(absl::string_view& bytes, size_t size,
                   absl::string_view& whole) {
  if (is_part_whole_) part_.clear();
  whole = bytes.substr(0, size - part_.size());
  bytes.remove_prefix(whole.size());
  if (whole.size() < size) whole = part_.append(whole.data(), whole.size());
  is_part_whole_ = whole.size() == size;
  return is_part_whole_;
}

}  // namespace paramo::rpc
