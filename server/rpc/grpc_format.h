// The encodings that gRPC adds to HTTP/2.
#pragma once

#include <array>
#include <cstddef>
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
// Returns the length in the prefix that `bytes` begin with, or 0 if they are
// too few.
size_t PeekLength(absl::string_view bytes);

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
  // Errors: RESOURCE_EXHAUSTED  over `bytes_max`, or the budget is used up
  //         UNIMPLEMENTED       the message is compressed
  absl::StatusOr<std::optional<std::string>> Read(absl::string_view& bytes,
                                                  size_t bytes_max,
                                                  Budget& budget);

 private:
  size_t prefix_bytes_ = 0;  // received so far
  size_t length_ = 0;
  std::string message_;
  BudgetCharge charge_;
};

}  // namespace paramo::rpc
