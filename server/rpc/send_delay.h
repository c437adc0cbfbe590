// Estimates how long a new reply would wait for a connection's earlier output.
#pragma once

#include <algorithm>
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
    if (marks_.empty()) busy_since_ = {sent_, now};
    while (!marks_.empty() && marks_.back().position >= end) {
      now = marks_.back().time;
      marks_.pop_back();
    }
    if (end > sent_) marks_.push_back({end, now});
  }

  // Returns the time for the bytes after `sent`, at the rate since the output
  // began to wait. That rate may be outdated, or that of a slow start, so the
  // result is one to four times the age of the oldest byte.
  absl::Duration Estimate(int64_t sent, absl::Duration now) {
    sent_ = sent;
    while (!marks_.empty() && marks_.front().position <= sent) {
      marks_.pop_front();
    }
    if (marks_.empty() || now <= marks_.front().time) {
      return absl::ZeroDuration();
    }
    const absl::Duration age = now - marks_.front().time;
    if (sent <= busy_since_.position) return 4 * age;
    const double ratio = static_cast<double>(marks_.back().position - sent) /
                         static_cast<double>(sent - busy_since_.position);
    return std::clamp(ratio * (now - busy_since_.time), age, 4 * age);
  }

 private:
  struct Mark {
    int64_t position = 0;
    absl::Duration time;
  };

  std::deque<Mark> marks_;  // ends of the output, by rising position
  Mark busy_since_;
  int64_t sent_ = 0;
};

}  // namespace paramo::rpc
