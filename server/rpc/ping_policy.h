// gRPC's limit on the pings of a client (gRFC A8, "Server enforcement").
#pragma once

#include "absl/time/time.h"

namespace paramo::rpc {

// Half of the shortest keepalive period that gRPC's Go and Java clients allow.
inline constexpr absl::Duration kPingIntervalMin = absl::Seconds(5);

// Threads: one.
class PingPolicy {
 public:
  // Returns false at the third early ping since the last reply.
  bool Allow(absl::Duration now) {
    if (now < last_ping_at_ + kPingIntervalMin) ++early_pings_;
    last_ping_at_ = now;
    return early_pings_ <= 2;
  }

  // Clients also ping while they receive replies, to measure the bandwidth.
  void NoteReply() { *this = {}; }

 private:
  absl::Duration last_ping_at_ = -absl::InfiniteDuration();
  int early_pings_ = 0;
};

}  // namespace paramo::rpc
