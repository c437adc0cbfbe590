// Accepts the connections of a server, because gRPC's own accept limits
// neither their number nor who has them.
#pragma once

#include <functional>
#include <memory>
#include <thread>
#include <vector>

#include "absl/status/status.h"
#include "common/base/descriptor.h"
#include "common/metrics/metrics.h"
#include "common/transport/server/connections.h"
#include "common/transport/server/listen.h"
#include "common/transport/server/refused_clients.h"
#include "common/transport/server/user_check.h"

namespace paramo {

// Owns the listening sockets and one thread:
//
//   poll -> accept -> count by peer -> hand over          within the limits
//                                   -> close, count       beyond them
//                  -> another user: respond with an error, close, count
//        -> no descriptor is free: wait 100 ms; peers stay in the backlog
//
// Life: Start begins to accept; Stop (or the destructor) closes the sockets
// and returns when the thread is gone, after which nothing is handed over.
// What was handed over is the receiver's. Threads: Start and Stop, the owner's.
class Acceptor {
 public:
  // Owns `fd`, which does not block, from the call on.
  using HandOver = std::function<void(int listener, int fd)>;

  Acceptor(std::vector<Listening> listening, Connections::Limits limits,
           MetricsRegistry& metrics);
  ~Acceptor() { Stop(); }
  Acceptor(const Acceptor&) = delete;
  Acceptor& operator=(const Acceptor&) = delete;

  // `users` applies only if the receiver does not use `tls`.
  // Errors: UNAVAILABLE  no descriptor is free
  //         those of UserCheck::Make
  absl::Status Start(const AllowedUsers& users, const tls::CredentialsPtr& tls,
                     HandOver hand_over);
  void Stop();

 private:
  void Run();
  // What is in the backlog, up to a batch; false when descriptors are used up.
  bool AcceptSome(int listener);
  void Admit(int listener, Descriptor fd, const sockaddr_storage& from);
  void Refuse(Counter& reason, absl::string_view why,
              const sockaddr_storage& from);

  std::vector<Descriptor> sockets_;
  Descriptor stop_;
  HandOver hand_over_;
  std::thread thread_;

  // The thread's own.
  Connections connections_;
  UserCheck users_;
  std::unique_ptr<RefusedClients> refused_;  // set by Start
  absl::Duration last_complaint_ = -absl::InfiniteDuration();

  Gauge& open_;
  Counter& accepted_;
  Counter& peer_full_;
  Counter& full_;
  Counter& other_user_;
  Counter& unknown_user_;
  Counter& failures_;
};

// `limits` made smaller where the process may not have so many descriptors:
// half of them are for files, and no peer gets more than half of the rest.
Connections::Limits WithinDescriptors(Connections::Limits limits);

}  // namespace paramo
