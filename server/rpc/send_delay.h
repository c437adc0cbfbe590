// Measures how long a connection's output waits for the network or the client.
#pragma once

#include <cstdint>
#include <deque>

#include "absl/time/time.h"

namespace paramo::rpc {

// Positions count the bytes since the connection began. Threads: one.
class SendDelay {
 public:
  // Records that the output now reaches `end`. The position falls if a waiting
  // reply is cancelled.
  void Queue(int64_t end, absl::Duration now) {
    while (!marks_.empty() && marks_.back().end >= end) {
      now = marks_.back().queued_at;
      marks_.pop_back();
    }
    marks_.push_back({end, now});
  }

  // Returns the age of the oldest byte after `sent`, or zero.
  absl::Duration Measure(int64_t sent, absl::Duration now) {
    while (!marks_.empty() && marks_.front().end <= sent) marks_.pop_front();
    return marks_.empty() ? absl::ZeroDuration()
                          : now - marks_.front().queued_at;
  }

 private:
  struct Mark {
    int64_t end;
    absl::Duration queued_at;
  };

  std::deque<Mark> marks_;  // by rising position
};

}  // namespace paramo::rpc
