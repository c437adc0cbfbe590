// The server's side of gRPC on one connection, without any I/O. nghttp2
// implements HTTP/2, and this class maps its streams to calls.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <list>
#include <memory>
#include <string>

#include "absl/container/flat_hash_map.h"
#include "common/clock/clock.h"
#include "common/mem/budget.h"
#include "common/metrics/metrics.h"
#include "server/rpc/call.h"
#include "server/rpc/gate.h"

struct nghttp2_session;

namespace paramo::rpc {

// A client keeps further calls to itself until earlier ones end.
inline constexpr uint32_t kCallsPerConnectionMax = 4096;

// What is known of a call when its request begins to arrive.
struct Preview {
  absl::Duration now;
  absl::Duration timeout;
  // How long the connection's replies currently wait for the network.
  absl::Duration reply_delay;
  absl::string_view first_bytes;  // of the request; possibly none
  size_t request_bytes = 0;       // 0 if not yet known
};
// An error refuses the call, whose request is then discarded without a copy.
using Admit = std::function<absl::Status(const Preview& preview)>;

// Has `handler` or `answer`. The functions run on an event loop, and must not
// block.
struct Method {
  Admit admit = nullptr;
  // Gets the first message of a call.
  decltype(SideMethod::handler) handler = nullptr;
  // Returns the reply to each message, until the client ends the call.
  std::function<std::string(const std::string& request)> answer = nullptr;
};

// By path, such as "/paramo.v1.Serving/Lookup".
using Methods = absl::flat_hash_map<std::string, Method>;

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
  };
  using Authorize = std::function<absl::Status(absl::string_view path)>;

  // `authorize` may be null.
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
  struct Head {
    const Methods::value_type* method = nullptr;
    absl::Duration deadline;
    bool is_screened = false;  // The method has admitted or refused the call.
  };
  struct Stream;
  struct Callbacks;

  Stream* Find(int32_t id);
  absl::Status Screen(const Headers& headers, absl::string_view request);
  absl::Status CheckAccess(const Methods::value_type& method);
  absl::Status CheckRoom(const Method& method, absl::Duration timeout,
                         absl::string_view bytes) const;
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
  const Authorize authorize_;
  Gate gate_;
  Head head_;  // of the HEADERS frame that the gate passes next
  nghttp2_session* http_ = nullptr;
  std::list<Stream> streams_;  // nghttp2 finds them by their ids
  bool has_greeted_ = false;
  bool is_leaving_ = false;
  // Since the client's last SETTINGS. The first headers after those must come
  // from nghttp2, because they announce any new size of HPACK's table.
  bool has_sent_headers_ = false;

  // Valid during one Receive.
  absl::Duration received_at_;
  absl::Duration reply_delay_;
  const Methods::value_type* authorized_ = nullptr;
  // Valid during one Produce.
  std::string* output_ = nullptr;
  size_t output_bytes_max_ = 0;

  size_t unsent_bytes_ = 0;
  // Under overload, most calls end with the same status.
  absl::Status last_error_;
  std::string last_error_text_;
};

}  // namespace paramo::rpc
