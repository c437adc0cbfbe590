// Decides which calls of one connection may start.
#pragma once

#include <cstddef>
#include <functional>
#include <utility>

#include "server/rpc/method.h"

namespace paramo::rpc {

// Calls that arrive together share decisions, because a method's locks and
// counters would cost more than the rest of a refusal. Threads: one.
class Admitter {
 public:
  using Authorize = std::function<absl::Status(absl::string_view path)>;

  // `authorize` may be null.
  explicit Admitter(Authorize authorize) : authorize_(std::move(authorize)) {}

  // A batch is one read from the socket. Every check must be inside a batch.
  void BeginBatch(absl::Duration now, absl::Duration reply_delay);
  void EndBatch();

  // A result is valid until the next check. `bytes` begin the request.
  const absl::Status& CheckAccess(const Methods::value_type& method);
  const absl::Status& CheckRoom(const Method& method, absl::Duration timeout,
                                absl::string_view bytes);

  absl::Duration now() const { return now_; }
  absl::Duration reply_delay() const { return reply_delay_; }

 private:
  struct Refusal {
    const Method* method = nullptr;
    absl::Duration timeout;
    size_t request_bytes = 0;
    absl::Status status;
    size_t repeats = 0;
  };

  void ReplaceRefusal(Refusal next);

  const Authorize authorize_;
  absl::Duration now_;
  absl::Duration reply_delay_;

  const Methods::value_type* accessed_ = nullptr;
  absl::Status access_;
  absl::Status room_;
  Refusal last_;
};

}  // namespace paramo::rpc
