#include "server/rpc/grpc_format.h"

#include <zlib.h>

#include <algorithm>
#include <cstdint>
#include <utility>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "common/base/check.h"
#include "common/base/status.h"

namespace paramo::rpc {
namespace {

absl::Status CheckCompressionFlag(uint64_t flag, Encoding encoding) {
  if (flag == 0 || (flag == 1 && encoding == Encoding::kGzip)) {
    return absl::OkStatus();
  }
  if (flag == 1 && encoding == Encoding::kUnsupported) {
    return absl::UnimplementedError("a compressed request must use gzip");
  }
  return absl::InternalError(absl::StrCat("the compression flag ", flag,
                                          " does not match grpc-encoding"));
}

// Never holds more than one byte over `bytes_max`.
absl::StatusOr<std::string> InflateGzip(std::string compressed,
                                        size_t bytes_max) {
  constexpr int kGzipOnly = 16;
  z_stream stream = {};
  PARAMO_CHECK(inflateInit2(&stream, MAX_WBITS + kGzipOnly) == Z_OK);
  stream.next_in = reinterpret_cast<Bytef*>(compressed.data());
  stream.avail_in = compressed.size();
  std::string message;
  int result = Z_OK;
  while (result == Z_OK && stream.total_out <= bytes_max) {
    const size_t size = stream.total_out;
    message.resize(std::min(2 * (size + compressed.size()), bytes_max + 1));
    stream.next_out = reinterpret_cast<Bytef*>(message.data() + size);
    stream.avail_out = message.size() - size;
    result = inflate(&stream, Z_NO_FLUSH);
  }
  message.resize(stream.total_out);
  const bool is_intact = result == Z_STREAM_END && stream.avail_in == 0;
  inflateEnd(&stream);
  if (message.size() > bytes_max) {
    return absl::ResourceExhaustedError(
        absl::StrCat("the request inflates to more than the limit of ",
                     bytes_max, " bytes"));
  }
  if (!is_intact) return absl::InternalError("the request is not valid gzip");
  return message;
}

}  // namespace

MessagePrefix MakePrefix(size_t message_bytes) {
  MessagePrefix prefix = {};
  for (size_t i = prefix.size() - 1; i > 0; --i, message_bytes >>= 8) {
    prefix[i] = static_cast<char>(message_bytes);
  }
  return prefix;
}

Encoding ParseEncoding(absl::string_view text) {
  if (text == "gzip") return Encoding::kGzip;
  return text == "identity" ? Encoding::kIdentity : Encoding::kUnsupported;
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
    absl::string_view& bytes, Encoding encoding, size_t bytes_max,
    Budget& budget) {
  for (; prefix_bytes_ < sizeof(MessagePrefix); ++prefix_bytes_) {
    if (bytes.empty()) return std::nullopt;
    prefix_ = prefix_ << 8 | static_cast<unsigned char>(bytes.front());
    bytes.remove_prefix(1);
  }
  const uint64_t flag = prefix_ >> 32;
  const size_t length = prefix_ & UINT32_MAX;
  PARAMO_RETURN_IF_ERROR(CheckCompressionFlag(flag, encoding));
  if (length > bytes_max) {
    return absl::ResourceExhaustedError(absl::StrCat(
        "the request has ", length, " bytes; the limit is ", bytes_max));
  }
  const absl::string_view part = bytes.substr(0, length - message_.size());
  bytes.remove_prefix(part.size());
  message_.append(part.data(), part.size());
  if (message_.size() < length) {
    if (budget.TryCharge(message_.size(), charge_)) return std::nullopt;
    std::string().swap(message_);
    return absl::ResourceExhaustedError(
        "too many large requests are arriving at once");
  }
  prefix_bytes_ = prefix_ = 0;
  charge_ = {};
  if (flag == 0) return std::exchange(message_, {});
  PARAMO_ASSIGN_OR_RETURN(std::string inflated,
                          InflateGzip(std::exchange(message_, {}), bytes_max));
  return inflated;
}

}  // namespace paramo::rpc
