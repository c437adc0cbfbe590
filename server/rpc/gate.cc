#include "server/rpc/gate.h"

#include <nghttp2/nghttp2.h>

#include <algorithm>
#include <array>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "server/rpc/grpc_format.h"

namespace paramo::rpc {
namespace {

// Enough to refuse all calls that a client may have in flight. Further refusals
// go through nghttp2, whose queue the session limits.
constexpr size_t kOutputBytesMax = size_t{1} << 20;
constexpr size_t kKeptBytesMax = size_t{64} << 10;
constexpr uint32_t kWindowUpdateBytes = 1 << 20;
constexpr size_t kPriorityBytes = 5;
// Entries of HPACK's static table (RFC 7541, appendix A).
constexpr char kMethodPost = '\x83';
constexpr char kStatus200 = '\x88';

uint32_t LoadBigEndian(const char* bytes) {
  uint32_t value = 0;
  for (int i = 0; i < 4; ++i) value = value << 8 | uint8_t(bytes[i]);
  return value;
}

void StoreBigEndian(uint32_t value, char* bytes) {
  for (int i = 3; i >= 0; --i, value >>= 8) bytes[i] = static_cast<char>(value);
}

// A literal without indexing leaves HPACK's table to nghttp2.
void AppendField(absl::string_view name, absl::string_view value,
                 std::string& block) {
  block += '\0';
  for (const absl::string_view text : {name, value}) {
    size_t size = text.size();
    if (size >= 0x7f) {
      block += '\x7f';
      for (size -= 0x7f; size >= 0x80; size >>= 7) {
        block += static_cast<char>(size | 0x80);
      }
    }
    block += static_cast<char>(size);
    absl::StrAppend(&block, text);
  }
}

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

Gate::Frame Gate::Frame::Parse(absl::string_view header) {
  return {LoadBigEndian(header.data()) >> 8, static_cast<uint8_t>(header[3]),
          static_cast<uint8_t>(header[4]),
          LoadBigEndian(&header[5]) & INT32_MAX};
}

void Gate::Frame::Write(char* header) const {
  StoreBigEndian(size << 8 | type, header);
  header[4] = static_cast<char>(flags);
  StoreBigEndian(stream, header + 5);
}

absl::Status Gate::Receive(absl::string_view bytes, const Receiver& receiver) {
  while (!bytes.empty()) {
    if (use_ == Use::kReadHeaders) {
      PARAMO_RETURN_IF_ERROR(ReadHeaders(bytes, receiver));
    } else if (bytes_left_ == 0) {
      PARAMO_RETURN_IF_ERROR(BeginFrame(bytes, receiver));
    } else {
      const absl::string_view part = bytes.substr(0, bytes_left_);
      bytes.remove_prefix(part.size());
      bytes_left_ -= part.size();
      if (use_ == Use::kPass) PARAMO_RETURN_IF_ERROR(receiver.pass(part));
    }
  }
  return absl::OkStatus();
}

void Gate::Produce(std::string& output) {
  output += output_;
  output_.clear();
  if (output_.capacity() > kKeptBytesMax) output_.shrink_to_fit();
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
  // The client may not have the refusal yet. To nghttp2, a frame for a stream
  // beyond its last one is an error.
  const bool is_removed =
      frame_.stream > last_passed_stream_ && frame_.stream <= last_stream_;
  use_ = is_removed && frame_.type != NGHTTP2_DATA ? Use::kDrop : Use::kPass;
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
    if (ends == 0 && output_.size() < kOutputBytesMax) {
      request = TakeRequest(rest);
    }
  }
  const absl::Status verdict = receiver.screen(reader_.headers(), request);
  if (!verdict.ok()) {
    Refuse(verdict, request.size());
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

void Gate::Refuse(const absl::Status& status, size_t request_bytes) {
  std::string& frame = refusal_frame_;
  if (status != last_refusal_) {
    last_refusal_ = status;
    frame = std::string(kFrameHeaderBytes, '\0') + kStatus200;
    AppendField("content-type", "application/grpc", frame);
    AppendField("grpc-status", std::to_string(status.raw_code()), frame);
    AppendField("grpc-message", EncodeStatusText(status.message()), frame);
  }
  const auto size = static_cast<uint32_t>(frame.size() - kFrameHeaderBytes);
  const uint8_t flags = NGHTTP2_FLAG_END_HEADERS | NGHTTP2_FLAG_END_STREAM;
  Frame{size, NGHTTP2_HEADERS, flags, opening_.stream}.Write(frame.data());
  output_ += frame;

  removed_bytes_ += request_bytes;
  if (removed_bytes_ < kWindowUpdateBytes) return;
  std::array<char, kFrameHeaderBytes + 4> update;
  Frame{4, NGHTTP2_WINDOW_UPDATE}.Write(update.data());
  StoreBigEndian(std::exchange(removed_bytes_, 0), &update[kFrameHeaderBytes]);
  output_.append(update.data(), update.size());
}

}  // namespace paramo::rpc
