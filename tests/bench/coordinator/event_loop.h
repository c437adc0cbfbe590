// Thousands of gRPC clients on one thread.
#pragma once

#include <grpcpp/generic/generic_stub.h>
#include <grpcpp/grpcpp.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>

#include <algorithm>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <utility>

#include "absl/time/clock.h"
#include "common/base/check.h"
#include "common/transport/byte_buffer.h"
#include "paramo/v1/control.pb.h"

namespace paramo::bench {

// Runs callbacks within RunUntil. Calls stay open until the process exits.
class EventLoop {
 public:
  using Callback = std::function<void(bool ok)>;

  static void* Tag(Callback callback) {
    return new Callback(std::move(callback));
  }
  grpc::CompletionQueue* queue() { return &queue_; }

  void After(absl::Duration delay, std::function<void()> task) {
    timers_.emplace(absl::Now() + delay, std::move(task));
  }

  // Returns false at the timeout.
  bool RunUntil(const std::function<bool()>& done, absl::Duration timeout) {
    const absl::Time deadline = absl::Now() + timeout;
    while (!done()) {
      const absl::Time now = absl::Now();
      if (now >= deadline) return false;
      while (!timers_.empty() && timers_.begin()->first <= now) {
        timers_.extract(timers_.begin()).mapped()();
      }
      const absl::Time wake = timers_.empty()
                                  ? deadline
                                  : std::min(deadline, timers_.begin()->first);
      void* tag = nullptr;
      bool ok = false;
      if (queue_.AsyncNext(&tag, &ok, absl::ToChronoTime(wake)) ==
          grpc::CompletionQueue::GOT_EVENT) {
        const std::unique_ptr<Callback> callback(static_cast<Callback*>(tag));
        (*callback)(ok);
      }
    }
    return true;
  }

 private:
  grpc::CompletionQueue queue_;
  std::multimap<absl::Time, std::function<void()>> timers_;
};

// One TCP connection to the coordinator.
class Connection {
 public:
  // What all connections share.
  struct Network {
    EventLoop loop;
    uint16_t port = 0;  // of the coordinator
    uint32_t connections = 0;
    uint64_t received_bytes = 0;  // of messages, without framing
    std::string error;            // of the first call that failed
  };

  explicit Connection(Network& network)
      : network_(network), stub_(Connect(network)) {}

  // Calls `done` with the response if the call succeeds.
  template <typename Reply>
  void Call(const std::string& method,
            const google::protobuf::MessageLite& request,
            std::function<void(const Reply&)> done) {
    struct Pending {
      grpc::ClientContext context;
      std::unique_ptr<grpc::GenericClientAsyncResponseReader> reader;
      grpc::ByteBuffer bytes;
      grpc::Status status;
    };
    auto call = std::make_shared<Pending>();  // with the callback
    call->reader = stub_.PrepareUnaryCall(
        &call->context, "/paramo.v1.Coordinator/" + method, Bytes(request),
        network_.loop.queue());
    call->reader->StartCall();
    call->reader->Finish(
        &call->bytes, &call->status,
        EventLoop::Tag([this, call, method, done = std::move(done)](bool) {
          if (!call->status.ok())
            return Fail(method, call->status.error_message());
          Reply reply;
          PARAMO_CHECK(reply.ParseFromString(Take(call->bytes)));
          done(reply);
        }));
  }

  // Calls `on_message` with each message of Cluster.Watch.
  void Watch(std::function<void(const std::string&)> on_message) {
    on_message_ = std::move(on_message);
    watch_ = stub_.PrepareCall(&context_, "/paramo.v1.Cluster/Watch",
                               network_.loop.queue());
    watch_->StartCall(EventLoop::Tag([this](bool) {
      v1::WatchRequest request;
      request.set_accept_deltas(true);
      watch_->WriteLast(Bytes(request), {},
                        EventLoop::Tag([this](bool) { Read(); }));
    }));
  }

 private:
  // Eight connections share a loopback address, as the processes of a host do.
  static std::shared_ptr<grpc::Channel> Connect(Network& network) {
    const int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    sockaddr_in address = {};
    const auto* generic = reinterpret_cast<const sockaddr*>(&address);
    address.sin_family = AF_INET;
    address.sin_addr.s_addr =
        htonl(INADDR_LOOPBACK + network.connections++ / 8);
    PARAMO_CHECK(fd >= 0 && bind(fd, generic, sizeof address) == 0);
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    address.sin_port = htons(network.port);
    PARAMO_CHECK(connect(fd, generic, sizeof address) == 0);
    const int on = 1;
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    return grpc::CreateInsecureChannelFromFd("coordinator", fd);
  }
  static grpc::ByteBuffer Bytes(const google::protobuf::MessageLite& message) {
    const grpc::Slice slice(message.SerializeAsString());
    return {&slice, 1};
  }

  std::string Take(grpc::ByteBuffer& bytes) {
    network_.received_bytes += bytes.Length();
    return ToRope(bytes).Flatten();
  }
  void Fail(const std::string& method, const std::string& why) {
    if (network_.error.empty()) network_.error = method + ": " + why;
  }
  void Read() {
    watch_->Read(&message_, EventLoop::Tag([this](bool ok) {
      if (!ok) return Fail("Watch", "the stream ended");
      on_message_(Take(message_));
      Read();
    }));
  }

  Network& network_;
  grpc::GenericStub stub_;
  grpc::ClientContext context_;
  std::unique_ptr<grpc::GenericClientAsyncReaderWriter> watch_;
  grpc::ByteBuffer message_;
  std::function<void(const std::string&)> on_message_;
};

}  // namespace paramo::bench
