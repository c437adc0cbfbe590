// Names the peer that keeps this one waiting. Gossip has no coordinator, so
// each peer applies the rules of docs/internals/health.md to what it hears.
#pragma once

#include <cstdint>
#include <deque>
#include <optional>
#include <string>
#include <vector>

#include "absl/time/time.h"

namespace paramo::gossip {

// What a peer says about itself after each heartbeat, as the only line of a
// kAddresses message.
struct Pace {
  // Returns the default for any other text.
  static Pace Parse(const std::string& line);
  std::string ToLine() const;

  int64_t pid = 0;
  absl::Duration own;  // between two rounds, typically; 0 = unknown
};

// Time is an argument. Not thread-safe.
class PaceWatch {
 public:
  // A peer that is still mixing.
  struct Peer {
    std::string address;
    Pace pace;
    uint64_t round = 0;
    absl::Duration progressed_at;
  };

  explicit PaceWatch(bool asynchronous) : asynchronous_(asynchronous) {}

  // These surround each wait for a peer. `round` is this peer's last one.
  void BeginWait(uint64_t round, absl::Duration now);
  void EndWait(absl::Duration now);

  Pace pace() const;

  bool IsDue(absl::Duration now) const { return now >= next_check_at_; }
  // Returns a line to log if one is due, else "".
  std::string Check(const std::vector<Peer>& peers, absl::Duration now);

 private:
  struct Streak {  // of checks in which one peer was slow
    std::string address;
    absl::Duration since;
    absl::Duration waited;  // `waited_` at that time
    uint64_t round = 0;
  };

  std::string CheckBlocked(const std::vector<Peer>& peers, absl::Duration now);
  std::string CheckSlow(const std::vector<Peer>& peers, absl::Duration now);

  const bool asynchronous_;
  uint64_t round_ = 0;
  std::optional<absl::Duration> waiting_since_;
  absl::Duration wait_ended_at_;
  absl::Duration waited_;           // in all
  std::deque<absl::Duration> own_;  // before each of the last rounds
  std::optional<Streak> slow_;
  absl::Duration next_check_at_ = -absl::InfiniteDuration();
  absl::Duration next_blocked_line_at_ = -absl::InfiniteDuration();
  absl::Duration next_slow_line_at_ = -absl::InfiniteDuration();
};

}  // namespace paramo::gossip
