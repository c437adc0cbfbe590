// Moves bytes between a socket and its session, and applies the connection's
// TLS and time limits. A renewal or a shutdown ends a connection like this:
//
//   server                                  client
//   GOAWAY, PING                     ->     opens a new connection
//                                    <-     its last calls, the reply to PING
//   GOAWAY with the last call, replies ->
//                                    <-     closes the socket
//
// The client closes first, because a proxy such as Envoy drops the replies that
// it has not yet passed on when the server closes.
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <string>

#include "common/base/descriptor.h"
#include "common/link/link.h"
#include "common/transport/server/access_control.h"
#include "server/rpc/send_delay.h"
#include "server/rpc/session.h"

namespace paramo::rpc {

// No call blocks. After any error, the owner destroys the connection.
// Threads: one.
class ClientConnection {
 public:
  struct Options {
    Session::Options session;
    const AccessControl* access;  // null without TLS
    absl::Duration age_max;
  };

  ClientConnection(const Options& options, Descriptor socket, Caller caller);

  // Passes what has arrived to the session, through the scratch space `buffer`.
  // The owner has read whatever arrived before `last_poll`. The client is not
  // blamed for the time since then, because the owner may have been stalled.
  // Only this method continues the TLS handshake.
  absl::Status Read(std::span<std::byte> buffer, absl::Duration last_poll);
  absl::Status Write();
  // Applies the time limits. A Write must follow.
  absl::Status Tick(bool is_stopping);

  // What Read or Write waits for.
  pollfd Event() const;
  bool is_in_handshake() const { return is_in_handshake_; }
  const std::string& host() const { return host_; }
  Session& session() { return session_; }

 private:
  enum class Phase { kOpen, kAskedToLeave, kRefusing, kClosing };

  absl::Status Flush();
  absl::Duration EstimateDelay(absl::Duration at);
  absl::Status CheckProgress();
  absl::Status CheckSilence();
  absl::Status CheckIdleAtStop();
  bool IsSending() const;
  void Enter(Phase phase);

  const Clock& clock_;
  const std::string host_;
  const absl::Duration age_max_;
  const std::shared_ptr<Caller> caller_;
  std::string chain_;  // the client's certificates
  bool is_in_handshake_ = false;
  std::unique_ptr<link::Link> link_;
  Session session_;

  Phase phase_ = Phase::kOpen;
  absl::Duration entered_at_ = clock_.Now();

  std::string output_;
  size_t written_ = 0;        // of output_
  bool has_written_ = false;  // since the last Tick
  int64_t written_total_ = 0;
  SendDelay delay_;
  absl::Duration progress_at_ = entered_at_;

  // These two are infinite until the event.
  absl::Duration pinged_at_ = absl::InfiniteDuration();
  absl::Duration stopping_since_ = absl::InfiniteDuration();
  absl::Duration heard_at_ = entered_at_;
};

}  // namespace paramo::rpc
