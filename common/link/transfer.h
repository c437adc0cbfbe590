// Sends on one link while receiving on another, on the calling thread.
#pragma once

#include <cstddef>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/clock/clock.h"
#include "common/link/link.h"

namespace paramo::link {

inline constexpr absl::Duration kCheckInterval = absl::Milliseconds(20);

struct Peer {
  std::unique_ptr<Link> link;
  std::string name;  // for error messages
};

// Makes waits cancellable. Threads: one at a time.
class Waiter {
 public:
  // `check` runs every kCheckInterval. Its error ends the wait.
  Waiter(absl::Duration timeout, std::function<absl::Status()> check)
      : timeout_(timeout), check_(std::move(check)) {}

  // Blocks until one of `events` occurs.
  // Errors: DEADLINE_EXCEEDED, naming `awaited`; those of `check`
  absl::Status Wait(std::span<pollfd> events, const std::string& awaited);

 private:
  const absl::Duration timeout_;
  const std::function<absl::Status()> check_;
  const SteadyClock clock_;
  absl::Duration checked_at_;
};

// Two sequences of chunks that progress independently, except that a send may
// depend on earlier receives. Chunks may be empty.
struct TransferPlan {
  struct Send {
    std::span<const std::byte> bytes;
    size_t after_receives = 0;  // how many must have completed
  };
  std::vector<Send> sends = {};
  std::vector<std::span<std::byte>> receives = {};
  // Runs when receives[index] is complete, before the sends that depend on it.
  std::function<void(size_t index)> on_receive = {};
};

// `to` and `from` may be the same. After an error both links are unusable.
// Errors: ABORTED  a link failed, with the peer's name; those of Waiter::Wait
absl::Status Transfer(const TransferPlan& plan, Peer& to, Peer& from,
                      Waiter& waiter);

}  // namespace paramo::link
