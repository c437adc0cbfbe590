// The server's side of gRPC on one connection, without any I/O. nghttp2
// implements HTTP/2, and this class maps its streams to calls.
#pragma once

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <list>
#include <memory>
#include <string>

#include "common/clock/clock.h"
#include "common/mem/budget.h"
#include "common/metrics/metrics.h"
#include "server/rpc/admitter.h"
#include "server/rpc/call.h"
#include "server/rpc/call_buffer.h"
#include "server/rpc/gate.h"
#include "server/rpc/refusal_writer.h"

struct nghttp2_session;

namespace paramo::rpc {

// A client keeps further calls to itself until earlier ones end.
inline constexpr uint32_t kCallsPerConnectionMax = 4096;

// Destroying a session ends its calls. Threads: one.
class Session {
 public:
  // The referenced objects must outlive the session.
  struct Options {
    const Methods& methods;
    const Clock& clock;
    Budget& partial_requests;
    size_t request_bytes_max;
    // Without room in it, a reply becomes RESOURCE_EXHAUSTED, unless its
    // connection has little to send.
    Budget& unsent_replies;
    Counter& dropped_replies;
    std::atomic<size_t>& buffered_calls;  // of all sessions
  };

  // `authorize` may be null.
  Session(const Options& options, std::shared_ptr<const Caller> caller,
          Admitter::Authorize authorize);
  ~Session();
  Session(const Session&) = delete;
  Session& operator=(const Session&) = delete;

  // Runs the handlers of the requests that `bytes` complete, or buffers them.
  // Errors: INVALID_ARGUMENT  the client violates HTTP/2; close the connection
  absl::Status Receive(absl::string_view bytes, absl::Duration reply_delay);
  // Runs the handlers of the oldest `count` buffered calls, or of all.
  // Errors: as for Receive
  absl::Status OpenBuffered(size_t count);
  size_t buffered_calls() const { return buffer_.size(); }
  void Deliver(Reply reply);
  // Appends frames until `output` has about `bytes_max` bytes, or no frame is
  // ready. Errors: as for Receive
  absl::Status Produce(std::string& output, size_t bytes_max);

  // Asks the client to make later calls on a new connection. Calls that are on
  // their way are still accepted, until the client confirms or RefuseNewCalls.
  void AskToLeave();
  void RefuseNewCalls();

  bool has_greeted() const { return has_greeted_; }
  bool IsOver() const;
  // Whether the client's flow control holds back all replies.
  bool IsBlocked() const;
  // Of replies that Produce has not yet returned.
  size_t unsent_bytes() const { return unsent_bytes_; }

 private:
  struct Stream;
  struct Callbacks;

  Stream* Find(int32_t id);
  bool Screen(uint32_t id, const Headers& headers, absl::string_view request);
  absl::Status Pass(absl::string_view bytes);
  absl::Status FeedBuffered(size_t count);
  absl::Status Feed(absl::string_view bytes);
  void Open(Stream& stream);
  void Read(Stream& stream, absl::string_view bytes);
  void EndInput(Stream& stream);
  void Respond(Stream& stream, SideCall::Bytes message);
  void Finish(Stream& stream, const absl::Status& status);
  void SubmitStatus(const Stream& stream);
  void WriteData(Stream& stream, size_t bytes);
  void Close(Stream& stream);

  const Options options_;
  const std::shared_ptr<const Caller> caller_;
  Admitter admitter_;
  Gate gate_;
  RefusalWriter refusals_;
  CallBuffer buffer_{options_.buffered_calls};
  CallHead head_;  // of the HEADERS frame that nghttp2 gets next
  nghttp2_session* http_ = nullptr;
  std::list<Stream> streams_;  // nghttp2 finds them by their ids
  bool has_greeted_ = false;
  bool is_leaving_ = false;

  // Valid during one Produce.
  std::string* output_ = nullptr;
  size_t output_bytes_max_ = 0;

  size_t unsent_bytes_ = 0;
  // Under overload, most calls end with the same status.
  absl::Status last_error_;
  std::string last_error_text_;
};

}  // namespace paramo::rpc
