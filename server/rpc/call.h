// A call as its handler sees it, and the path of its replies from any thread
// to the event loop that owns its connection.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <utility>
#include <vector>

#include "common/base/descriptor.h"
#include "common/base/mutex.h"
#include "common/transport/server/side_call.h"

namespace paramo::rpc {

// One Send or Finish. It names its call by numbers, because the call or its
// connection may have ended before the loop gets it.
struct Reply {
  uint64_t connection = 0;
  int32_t stream = 0;
  SideCall::Bytes message = nullptr;
  std::function<void(bool ok)> sent = nullptr;  // null if the call ends
  absl::Status status = {};
};

// What other threads pass to one event loop. The loop and its calls share it,
// because a handler may keep a call after the loop has stopped. Threads: any.
class Mailbox {
 public:
  struct Contents {
    std::vector<Reply> replies;
    std::vector<Descriptor> sockets;  // of new connections
  };

  Mailbox();

  void Post(Reply reply);
  void Post(Descriptor socket);
  // Ends the loop's current or next wait.
  void Wake();
  // Returns false, and does nothing, unless the loop is waiting.
  bool WakeIfIdle();

  // The rest is for the loop. It watches this descriptor for edges, and never
  // reads it. The descriptor is invalid if none was free.
  const Descriptor& event() const { return event_; }
  // Returns false if the loop must not wait.
  bool BeginWait();
  void EndWait();
  // Exchanges the contents for `empty`, whose memory is then reused.
  void Take(Contents& empty);
  // Fails all waiting and later replies.
  void Close();

 private:
  const Descriptor event_;

  Mutex mu_;
  Contents contents_ ABSL_GUARDED_BY(mu_);
  bool is_waiting_ ABSL_GUARDED_BY(mu_) = false;
  bool is_closed_ ABSL_GUARDED_BY(mu_) = false;
};

// What the calls of one connection share. It is fixed before the first call.
struct Caller {
  std::shared_ptr<Mailbox> mailbox;
  uint64_t connection = 0;
  tls::Identity identity = {};
};

class Call final : public SideCall {
 public:
  Call(std::shared_ptr<const Caller> caller, int32_t stream,
       absl::Duration timeout, absl::Duration reply_delay)
      : caller_(std::move(caller)),
        stream_(stream),
        timeout_(timeout),
        reply_delay_(reply_delay) {}

  void Send(Bytes message, std::function<void(bool ok)> sent) override;
  void Finish(const absl::Status& status, Bytes last = nullptr) override;
  void WhenOver(std::function<void()> over) override {
    when_over_ = std::move(over);
  }
  const tls::Identity& identity() const override { return caller_->identity; }
  absl::Duration timeout() const override { return timeout_; }
  // How long a reply would wait for the earlier replies of this connection.
  absl::Duration reply_delay() const { return reply_delay_; }

  // For the loop, when the call's stream has closed.
  void End() {
    if (when_over_) std::exchange(when_over_, nullptr)();
  }

 private:
  const std::shared_ptr<const Caller> caller_;
  const int32_t stream_;
  const absl::Duration timeout_;
  const absl::Duration reply_delay_;
  std::function<void()> when_over_;  // used only by the loop
};

}  // namespace paramo::rpc
