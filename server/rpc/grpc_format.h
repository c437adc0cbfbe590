// The encodings that gRPC adds to HTTP/2.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "absl/time/time.h"
#include "common/mem/budget.h"

namespace paramo::rpc {

// A flag for compression, and the length in four big-endian bytes.
using MessagePrefix = std::array<char, 5>;

MessagePrefix MakePrefix(size_t message_bytes);

// How a call's compressed messages are encoded.
enum class Encoding { kIdentity, kGzip, kUnsupported };
inline constexpr absl::string_view kAcceptedEncodings = "identity,gzip";

// Parses the header grpc-encoding.
Encoding ParseEncoding(absl::string_view text);

// Parses the header grpc-timeout, such as "250m". An invalid value means no
// timeout.
absl::Duration ParseTimeout(absl::string_view text);

// Returns the header grpc-message. A long text is cut, because clients reject
// more than 8 KiB of headers.
std::string EncodeStatusText(absl::string_view text);

// Assembles the messages of one call from its DATA frames.
class MessageReader {
 public:
  // Consumes `bytes` up to the end of the next message, and returns the message
  // if it is complete. An incomplete message is charged to `budget`.
  // Errors: RESOURCE_EXHAUSTED  over `bytes_max` before or after inflating, or
  //                             the budget is used up
  //         UNIMPLEMENTED       compressed with an unsupported encoding
  //         INTERNAL            a wrong flag or damaged gzip data, as in gRPC
  absl::StatusOr<std::optional<std::string>> Read(absl::string_view& bytes,
                                                  Encoding encoding,
                                                  size_t bytes_max,
                                                  Budget& budget);

 private:
  size_t prefix_bytes_ = 0;  // received so far
  uint64_t prefix_ = 0;      // the flag, above the four bytes of the length
  std::string message_;
  BudgetCharge charge_;
};

}  // namespace paramo::rpc
