#include "common/transport/server/refusal_dialogue.h"

#include <algorithm>

#include "absl/strings/ascii.h"
#include "absl/strings/str_cat.h"

namespace paramo {
namespace {

// RFC 9113. A frame's header has the payload's length (3 bytes), the type, the
// flags and the stream (4 bytes).
constexpr absl::string_view kHttp2Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
constexpr size_t kHttp2HeaderBytes = 9;
constexpr char kHttp2Headers = 1;
constexpr char kHttp2Settings = 4;
constexpr char kHttp2Ack = 1;
constexpr char kHttp2EndOfHeadersAndStream = 4 | 1;
constexpr absl::string_view kHttp2NoStream("\0\0\0\0", 4);

std::string EncodeHttp2Frame(char type, char flags, absl::string_view stream,
                             absl::string_view payload) {
  const std::string start = {static_cast<char>(payload.size() >> 16),
                             static_cast<char>(payload.size() >> 8),
                             static_cast<char>(payload.size()), type, flags};
  return absl::StrCat(start, stream, payload);
}

// RFC 7541, sections 5.1 and 5.2.
void AppendHpackString(absl::string_view text, std::string& block) {
  size_t length = text.size();
  if (length >= 127) {
    block.push_back(127);
    for (length -= 127; length >= 128; length /= 128) {
      block.push_back(static_cast<char>(128 + length % 128));
    }
  }
  block.push_back(static_cast<char>(length));
  absl::StrAppend(&block, text);
}

std::string EncodeDenialHeaders(absl::string_view message) {
  std::string block;
  const auto add = [&block](absl::string_view name, absl::string_view value) {
    block.push_back(0);  // a literal field that is not indexed
    AppendHpackString(name, block);
    AppendHpackString(value, block);
  };
  add(":status", "200");
  add("content-type", "application/grpc");
  add("grpc-status", "7");  // PERMISSION_DENIED
  add("grpc-message", message);
  return block;
}

bool NeedsEscapeInRefusal(char c) {
  return !absl::ascii_isprint(c) || c == '%' || c == '"' || c == '\\';
}

}  // namespace

RefusalDialogue::RefusalDialogue(absl::string_view message)
    : message_(message) {
  std::ranges::replace_if(message_, NeedsEscapeInRefusal, '?');
}

std::string RefusalDialogue::Respond(absl::string_view received) {
  std::string response;
  for (const char byte : received) {
    if (protocol_ == Protocol::kHttp1) break;
    if (bytes_to_skip_ > 0) {
      --bytes_to_skip_;
      continue;
    }
    header_.push_back(byte);
    if (header_.size() < kHttp2HeaderBytes) continue;
    response +=
        protocol_ == Protocol::kUnknown ? RespondToStart() : RespondToFrame();
    header_.clear();
  }
  return response;
}

std::string RefusalDialogue::RespondToStart() {
  if (header_ == kHttp2Preface.substr(0, header_.size())) {
    protocol_ = Protocol::kHttp2;
    bytes_to_skip_ = kHttp2Preface.size() - header_.size();
    return EncodeHttp2Frame(kHttp2Settings, 0, kHttp2NoStream, "");
  }
  protocol_ = Protocol::kHttp1;
  const std::string body = absl::StrCat(R"({"error":")", message_, "\"}\n");
  return absl::StrCat(
      "HTTP/1.1 403 Forbidden\r\nConnection: close\r\n"
      "Content-Type: application/json\r\nContent-Length: ",
      body.size(), "\r\n\r\n", body);
}

std::string RefusalDialogue::RespondToFrame() {
  for (size_t i = 0; i < 3; ++i) {
    bytes_to_skip_ = bytes_to_skip_ << 8 | static_cast<uint8_t>(header_[i]);
  }
  const char type = header_[3];
  const char flags = header_[4];
  if (type == kHttp2Settings && flags != kHttp2Ack) {
    return EncodeHttp2Frame(kHttp2Settings, kHttp2Ack, kHttp2NoStream, "");
  }
  if (type != kHttp2Headers) return "";
  return EncodeHttp2Frame(kHttp2Headers, kHttp2EndOfHeadersAndStream,
                          header_.substr(5), EncodeDenialHeaders(message_));
}

}  // namespace paramo
