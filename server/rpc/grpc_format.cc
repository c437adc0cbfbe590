#include "server/rpc/grpc_format.h"

#include <cstdint>
#include <utility>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"

namespace paramo::rpc {

MessagePrefix MakePrefix(size_t message_bytes) {
  MessagePrefix prefix = {};
  for (size_t i = prefix.size() - 1; i > 0; --i, message_bytes >>= 8) {
    prefix[i] = static_cast<char>(message_bytes);
  }
  return prefix;
}

size_t PeekLength(absl::string_view bytes) {
  if (bytes.size() < sizeof(MessagePrefix)) return 0;
  size_t length = 0;
  for (const unsigned char byte : bytes.substr(1, 4))
    length = length << 8 | byte;
  return length;
}

absl::Duration ParseTimeout(absl::string_view text) {
  uint32_t count = 0;
  if (!absl::SimpleAtoi(text.substr(0, text.size() - 1), &count)) {
    return absl::InfiniteDuration();
  }
  switch (text.back()) {
    case 'H':
      return absl::Hours(count);
    case 'M':
      return absl::Minutes(count);
    case 'S':
      return absl::Seconds(count);
    case 'm':
      return absl::Milliseconds(count);
    case 'u':
      return absl::Microseconds(count);
    case 'n':
      return absl::Nanoseconds(count);
    default:
      return absl::InfiniteDuration();
  }
}

std::string EncodeStatusText(absl::string_view text) {
  constexpr size_t kBytesMax = 7000;
  std::string encoded;
  for (const unsigned char byte : text) {
    // The cut must not split a UTF-8 character.
    const bool continues = (byte & 0xc0) == 0x80;
    if (encoded.size() >= kBytesMax + (continues ? 12 : 0)) break;
    // HTTP/2 forbids a space at either end of a value.
    if (byte < ' ' || byte > '~' || byte == '%' ||
        (byte == ' ' && encoded.empty())) {
      absl::StrAppendFormat(&encoded, "%%%02X", byte);
    } else {
      encoded += static_cast<char>(byte);
    }
  }
  if (encoded.ends_with(' ')) encoded.replace(encoded.size() - 1, 1, "%20");
  return encoded;
}

absl::StatusOr<std::optional<std::string>> MessageReader::Read(
    absl::string_view& bytes, size_t bytes_max, Budget& budget) {
  for (; prefix_bytes_ < sizeof(MessagePrefix); ++prefix_bytes_) {
    if (bytes.empty()) return std::nullopt;
    length_ = length_ << 8 | static_cast<unsigned char>(bytes.front());
    bytes.remove_prefix(1);
  }
  if (length_ > UINT32_MAX) {  // The flag is above the length's four bytes.
    return absl::UnimplementedError("compressed requests are not supported");
  }
  if (length_ > bytes_max) {
    return absl::ResourceExhaustedError(absl::StrCat(
        "the request has ", length_, " bytes; the limit is ", bytes_max));
  }
  const absl::string_view part = bytes.substr(0, length_ - message_.size());
  bytes.remove_prefix(part.size());
  message_.append(part.data(), part.size());
  if (message_.size() < length_) {
    if (budget.TryCharge(message_.size(), charge_)) return std::nullopt;
    std::string().swap(message_);
    return absl::ResourceExhaustedError(
        "too many large requests are arriving at once");
  }
  prefix_bytes_ = length_ = 0;
  charge_ = {};
  return std::exchange(message_, {});
}

}  // namespace paramo::rpc
