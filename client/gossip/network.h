// Finds the peers of a group and keeps one connection to each of them.
#pragma once

#include <atomic>
#include <future>
#include <list>
#include <map>
#include <memory>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "client/gossip/address_book.h"
#include "client/gossip/connection.h"
#include "common/base/descriptor.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "common/link/tcp.h"

namespace paramo::gossip {

// Both peers of a pair dial. They keep the connection that the lower address
// made to the higher one; any other only introduces them to each other.
//
// Life: Start, then Stop before the listener is destroyed. Threads: any.
class Network {
 public:
  // Called on the network's thread, without a lock.
  class Listener {
   public:
    virtual ~Listener() = default;
    // `peer` needs a message: it has just connected, or a heartbeat is due.
    virtual void OnHeartbeatDue(const std::string& peer) = 0;
    virtual void OnMessage(const std::string& peer, Message message) = 0;
    // `cause` is CANCELLED if the peer left, DEADLINE_EXCEEDED if it is silent.
    virtual void OnLost(const std::string& peer, const absl::Status& cause) = 0;
    // `cause` is FAILED_PRECONDITION if that peer has other settings, and
    // PERMISSION_DENIED if it is another user's.
    virtual void OnDialFailed(const std::string& address,
                              const absl::Status& cause) = 0;
  };

  struct Options {
    std::string address;
    std::string settings;  // one line, on which peers must agree
    std::vector<std::string> seeds;
    size_t elements = 0;
    absl::Duration failure_timeout;
    size_t constants = 0;   // floats
    std::string signature;  // of GossipOptions
  };

  // `wake` is a non-blocking eventfd. `clock` outlives this object.
  Network(Options options, link::Endpoint endpoint, Descriptor wake,
          const Clock& clock);

  // A second call does nothing.
  void Start(Listener& listener);
  // Delivers the queued messages and leaves, within the failure timeout.
  void Stop();

  // Messages to one peer arrive in order, unless the connection is lost.
  void Send(const std::string& peer, Message message);

  const std::string& address() const { return options_.address; }
  uint64_t bytes_sent() const { return bytes_sent_; }

 private:
  struct Channel {
    std::unique_ptr<Connection> connection;
    std::string dialed;  // empty if the other side dialed
    absl::Duration heard_at;
    std::string peer = {};  // empty until the connection is kept
    bool ready = true;      // may progress without polling
    // Set if the settings differ. The side that dialed then reads the other's
    // signature, to explain the difference.
    absl::Status refusal = {};
    std::string signature = {};
  };

  void Run();
  void DrainOutbox();
  void Queue(Channel& channel, Message message);
  void Tick();
  void Dial();
  void Open(std::unique_ptr<link::Link> link, const std::string& dialed);
  void ServeAll();
  absl::Status Serve(Channel& channel);
  absl::Status Handle(Channel& channel, Message message);
  absl::Status Greet(Channel& channel, const std::vector<std::string>& hello);
  void Refuse(Channel& channel, const std::string& settings);
  absl::Status Explain(Channel& channel, const Message& message) const;
  void Poll(bool accept);

  const Options options_;
  const Descriptor wake_;
  const Clock& clock_;
  std::thread thread_;
  std::atomic<bool> stopping_ = false;
  std::atomic<uint64_t> bytes_sent_ = 0;

  Mutex mu_;
  std::vector<std::pair<std::string, Message>> outbox_ ABSL_GUARDED_BY(mu_);

  // These belong to thread_.
  Listener* listener_ = nullptr;
  link::Endpoint endpoint_;
  bool accept_failed_ = false;  // since the last tick
  AddressBook book_;
  // Names are resolved on other threads, so that DNS cannot delay heartbeats.
  std::map<std::string,
           std::future<absl::StatusOr<std::unique_ptr<link::Link>>>>
      dialing_;
  std::list<Channel> channels_;
  std::map<std::string, Channel*> peers_;
  absl::Duration ticked_at_ = -absl::InfiniteDuration();
  absl::Duration heartbeat_at_ = -absl::InfiniteDuration();
};

}  // namespace paramo::gossip
