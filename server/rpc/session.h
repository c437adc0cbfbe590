// The server's side of gRPC on one connection, without any I/O. nghttp2
// implements HTTP/2, and this class maps its streams to calls.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <list>
#include <memory>
#include <string>

#include "common/clock/clock.h"
#include "common/mem/budget.h"
#include "common/metrics/metrics.h"
#include "server/rpc/call.h"
#include "server/rpc/idle_reset_filter.h"
#include "server/rpc/method.h"
#include "server/rpc/ping_policy.h"
#include "server/rpc/response_headers.h"

namespace paramo::rpc {

// Destroying a session ends its calls. Threads: one.
class Session {
 public:
  // The referenced objects must outlive the session.
  struct Options {
    const Methods& methods;
    const Clock& clock;
    Budget& partial_requests;
    size_t request_bytes_max;  // also after decompression
    // Without room in it, a reply becomes RESOURCE_EXHAUSTED, unless its
    // connection has little to send.
    Budget& unsent_replies;
    Counter& dropped_replies;
  };
  using Authorize = std::function<absl::Status(absl::string_view path)>;

  Session(const Options& options, std::shared_ptr<const Caller> caller,
          Authorize authorize);
  ~Session();
  Session(const Session&) = delete;
  Session& operator=(const Session&) = delete;

  // Runs the handlers of the requests that `bytes` complete.
  // Errors: INVALID_ARGUMENT  the client violates HTTP/2; close the connection
  absl::Status Receive(absl::string_view bytes, absl::Duration reply_delay);
  void Deliver(Reply reply);
  // Appends frames until `output` has about `bytes_max` bytes, or no frame is
  // ready. Errors: as for Receive
  absl::Status Produce(std::string& output, size_t bytes_max);
  // Ends the calls whose deadline has passed.
  void ExpireCalls();
  void Ping();

  // Asks the client to make later calls on a new connection. Calls that are on
  // their way are still accepted, until the client confirms or RefuseNewCalls.
  void AskToLeave();
  void RefuseNewCalls();

  bool has_greeted() const { return has_greeted_; }
  bool has_confirmed_leaving() const { return has_confirmed_leaving_; }
  // Whether the client has been told that it violates the protocol or a limit.
  bool has_failed() const { return has_failed_; }
  bool IsOver() const;
  // Whether the client's flow control holds back all replies.
  bool IsBlocked() const;
  // The time since the last call ended, or zero during a call.
  absl::Duration IdleTime() const;
  // Of replies that Produce has not yet returned.
  size_t unsent_bytes() const { return unsent_bytes_; }

 private:
  struct Stream;
  struct Callbacks;

  Stream* Find(int32_t id);
  void Open(Stream& stream);
  void Read(Stream& stream, absl::string_view bytes);
  void EndInput(Stream& stream);
  void CheckPing();
  void Respond(Stream& stream, SideCall::Bytes message);
  bool ReserveReply(size_t bytes, BudgetCharge& charge) const;
  void Finish(Stream& stream, const absl::Status& status);
  void WriteData(Stream& stream, size_t bytes);
  void Close(Stream& stream);

  const Options options_;
  const std::shared_ptr<const Caller> caller_;
  const Authorize authorize_;
  IdleResetFilter filter_;
  PingPolicy pings_;
  ResponseHeaders headers_;
  nghttp2_session* http_ = nullptr;
  std::list<Stream> streams_;  // nghttp2 finds them by their ids
  absl::Duration idle_since_ = options_.clock.Now();
  size_t unsent_bytes_ = 0;

  bool has_greeted_ = false;
  bool is_leaving_ = false;
  bool has_confirmed_leaving_ = false;
  bool is_refusing_ = false;
  bool has_pinged_too_often_ = false;
  bool has_failed_ = false;

  // Valid during one Receive.
  absl::Duration received_at_;
  absl::Duration reply_delay_;

  // Valid during one Produce.
  std::string* output_ = nullptr;
  size_t output_bytes_max_ = 0;
};

}  // namespace paramo::rpc
