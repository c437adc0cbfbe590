// One thread and the connections that it serves. Each turn has three steps:
//
//   read all requests -> do a slice of queued work -> write all replies
//
// Reading comes first, so that excess requests reach the service and are
// refused, instead of waiting in the sockets until they are late.
//
// A step of a TLS handshake takes as long as hundreds of lookups, and a proxy
// may open hundreds of connections at once. A turn therefore has at most one
// such step, and they get at most half of the time while work is queued.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <thread>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "server/rpc/connection.h"

namespace paramo::rpc {

// The result of a slice of work.
struct Slice {
  bool has_more_work = false;
  bool has_work_to_share = false;  // with other loops
};

// Threads: its owner's; mailbox() from any.
class EventLoop {
 public:
  EventLoop(const ClientConnection::Options& options,
            std::function<Slice()> work);
  ~EventLoop();

  // Errors: those of the kernel if no descriptor is free
  absl::Status Start();
  // The thread ends when its clients have left, or after `grace`.
  void Stop(absl::Duration grace);
  void Join();

  Mailbox& mailbox() { return *mailbox_; }

 private:
  struct Client {
    std::unique_ptr<ClientConnection> connection;
    int watched_events = 0;
    bool is_touched = false;
  };

  void Run();
  // Returns whether it has done a step.
  bool ContinueHandshake(bool has_work);
  void ReadRequests(bool may_wait);
  void TakeMail();
  void Tick(bool is_stopping);
  void WriteReplies();
  // Returns null if the connection has closed. Otherwise WriteReplies will
  // visit it.
  ClientConnection* Touch(uint64_t id);
  absl::Status Watch(uint64_t id, Client& client);
  void CloseOnError(uint64_t id, const absl::Status& status);

  const ClientConnection::Options options_;
  const std::function<Slice()> work_;
  const std::shared_ptr<Mailbox> mailbox_ = std::make_shared<Mailbox>();
  const Descriptor epoll_;

  // Stop writes stop_at_ once, and then sets the flag, which publishes it.
  absl::Duration stop_at_;
  std::atomic<bool> is_stopping_ = false;

  // Used only by thread_. The id 0 stands for the mailbox.
  absl::flat_hash_map<uint64_t, Client> clients_;
  uint64_t last_id_ = 0;
  std::vector<uint64_t> touched_;
  Mailbox::Contents mail_;
  std::vector<std::byte> buffer_;
  size_t reads_ = 0;
  absl::Duration polled_at_;     // before the last wait for the sockets
  uint64_t next_handshake_ = 0;  // the oldest one that can continue, or 0
  absl::Duration handshake_due_at_;
  absl::Duration warned_at_ = -absl::InfiniteDuration();

  std::thread thread_;
};

}  // namespace paramo::rpc
