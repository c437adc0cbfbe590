#include "server/rpc/session.h"

#include <nghttp2/nghttp2.h>

#include <algorithm>
#include <array>
#include <optional>
#include <utility>

#include "absl/container/inlined_vector.h"
#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/status.h"
#include "server/rpc/grpc_format.h"
#include "server/rpc/http2_limits.h"
#include "server/rpc/request_head.h"

namespace paramo::rpc {
namespace {

constexpr size_t kFrameHeaderBytes = 9;
// These limit a client that sends without reading.
constexpr size_t kQueuedFramesMax = size_t{2} * kCallsPerConnectionMax;
constexpr size_t kQueuedMessagesMax = 256;
// Every connection may hold this much, whatever the others hold.
constexpr size_t kUnsentBytesMin = size_t{1} << 20;
constexpr size_t kUnchargedStreams = 4096;
constexpr size_t kStreamBytes = 512;
// The payload of the ping that follows a request to leave.
constexpr std::array<uint8_t, 8> kLeavePing = {'l', 'e', 'a', 'v', 'e'};

absl::string_view AsText(const uint8_t* bytes, size_t size) {
  return {reinterpret_cast<const char*>(bytes), size};
}

absl::Status ProtocolError(ssize_t code) {
  if (code == NGHTTP2_ERR_BAD_CLIENT_MAGIC) {
    return absl::InvalidArgumentError(
        "the client does not speak HTTP/2, as gRPC requires; it may use "
        "HTTP/1.1, or TLS although this process has no --tls-dir");
  }
  return absl::InvalidArgumentError(nghttp2_strerror(static_cast<int>(code)));
}

bool EndsStream(const nghttp2_frame& frame) {
  return (frame.hd.type == NGHTTP2_HEADERS || frame.hd.type == NGHTTP2_DATA) &&
         (frame.hd.flags & NGHTTP2_FLAG_END_STREAM) != 0;
}

bool OpensStream(const nghttp2_frame& frame) {
  return frame.hd.type == NGHTTP2_HEADERS &&
         frame.headers.cat == NGHTTP2_HCAT_REQUEST;
}

}  // namespace

struct Session::Stream {
  struct Message {
    SideCall::Bytes bytes;
    BudgetCharge charge;
  };

  bool WantsInput() const { return is_allowed && call == nullptr && !status; }
  // Of the first message, with its prefix.
  size_t BytesLeft() const {
    return sizeof(MessagePrefix) + messages.front().bytes->size() - offset;
  }

  int32_t id = 0;
  std::list<Stream>::iterator place;
  RequestHead head;
  absl::Duration deadline = absl::InfiniteDuration();
  BudgetCharge charge;
  bool is_allowed = false;
  MessageReader reader;
  std::shared_ptr<Call> call;  // shared with the handler

  bool has_responded = false;
  absl::InlinedVector<Message, 1> messages;
  size_t offset = 0;
  std::function<void(bool)> sent;
  std::optional<absl::Status> status;
};

// The functions that nghttp2 calls. `user` is the session.
struct Session::Callbacks {
  static Session& Of(void* user) { return *static_cast<Session*>(user); }

  static int BeginHeaders(nghttp2_session* http, const nghttp2_frame* frame,
                          void* user) {
    if (!OpensStream(*frame)) return 0;
    Stream& stream = Of(user).streams_.emplace_front();
    stream.id = frame->hd.stream_id;
    stream.place = Of(user).streams_.begin();
    return nghttp2_session_set_stream_user_data(http, stream.id, &stream);
  }

  static int ReadHeader(nghttp2_session*, const nghttp2_frame* frame,
                        const uint8_t* name, size_t name_size,
                        const uint8_t* value, size_t value_size,
                        uint8_t /*flags*/, void* user) {
    Session& self = Of(user);
    Stream* stream = self.Find(frame->hd.stream_id);
    if (stream != nullptr && OpensStream(*frame)) {
      stream->head.Add(AsText(name, name_size), AsText(value, value_size),
                       self.options_.methods);
    }
    return 0;
  }

  // Resets the stream. Some versions of nghttp2 would only ignore the header.
  static int RejectHeader(nghttp2_session*, const nghttp2_frame*,
                          const uint8_t*, size_t, const uint8_t*, size_t,
                          uint8_t, void*) {
    return NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE;
  }

  static int ReadData(nghttp2_session*, uint8_t /*flags*/, int32_t id,
                      const uint8_t* data, size_t size, void* user) {
    Session& self = Of(user);
    if (Stream* stream = self.Find(id)) self.Read(*stream, AsText(data, size));
    return 0;
  }

  static int FrameReceived(nghttp2_session*, const nghttp2_frame* frame,
                           void* user) {
    Session& self = Of(user);
    self.has_greeted_ = true;
    if (Stream* stream = self.Find(frame->hd.stream_id)) {
      if (OpensStream(*frame)) self.Open(*stream);
      if (EndsStream(*frame)) self.EndInput(*stream);
    } else if (frame->hd.type == NGHTTP2_PING) {
      if ((frame->hd.flags & NGHTTP2_FLAG_ACK) == 0) {
        self.CheckPing();
      } else if (self.is_leaving_ &&
                 std::ranges::equal(frame->ping.opaque_data, kLeavePing)) {
        self.has_confirmed_leaving_ = true;
        self.RefuseNewCalls();
      }
    }
    return 0;
  }

  static int FrameSent(nghttp2_session* http, const nghttp2_frame* frame,
                       void* user) {
    Session& self = Of(user);
    const int32_t id = frame->hd.stream_id;
    if (frame->hd.type == NGHTTP2_HEADERS || frame->hd.type == NGHTTP2_DATA) {
      self.pings_.NoteReply();
      // After an early status, Go's client leaves the stream to the server.
      if (EndsStream(*frame) &&
          nghttp2_session_get_stream_remote_close(http, id) == 0) {
        nghttp2_submit_rst_stream(http, 0, id, NGHTTP2_NO_ERROR);
      }
    } else if (frame->hd.type == NGHTTP2_GOAWAY) {
      if (frame->goaway.error_code != NGHTTP2_NO_ERROR) {
        self.has_failed_ = true;
      } else if (!std::exchange(self.is_leaving_, true)) {
        // The reply to this ping follows the client's last call.
        nghttp2_submit_ping(http, 0, kLeavePing.data());
      }
    }
    return 0;
  }

  static int StreamClosed(nghttp2_session*, int32_t id, uint32_t /*error*/,
                          void* user) {
    Session& self = Of(user);
    if (Stream* stream = self.Find(id)) {
      self.Close(*stream);
      self.streams_.erase(stream->place);
      if (self.streams_.empty()) self.idle_since_ = self.options_.clock.Now();
    }
    return 0;
  }

  // Returns the size of the next DATA frame, which SendData then writes.
  static ssize_t PlanData(nghttp2_session*, int32_t /*id*/, uint8_t* /*buffer*/,
                          size_t room, uint32_t* flags,
                          nghttp2_data_source* source, void* user) {
    const Stream& stream = *static_cast<Stream*>(source->ptr);
    const size_t left = stream.messages.empty() ? 0 : stream.BytesLeft();
    if (left == 0 && !stream.status) return NGHTTP2_ERR_DEFERRED;
    if (left != 0) *flags |= NGHTTP2_DATA_FLAG_NO_COPY;
    if (stream.status && stream.messages.size() <= 1 && left <= room) {
      *flags |= NGHTTP2_DATA_FLAG_EOF | NGHTTP2_DATA_FLAG_NO_END_STREAM;
      Of(user).headers_.SubmitTrailers(Of(user).http_, stream.id,
                                       *stream.status);
    }
    return static_cast<ssize_t>(std::min(left, room));
  }

  static int SendData(nghttp2_session*, nghttp2_frame*, const uint8_t* header,
                      size_t size, nghttp2_data_source* source, void* user) {
    Session& self = Of(user);
    absl::StrAppend(self.output_, AsText(header, kFrameHeaderBytes));
    self.WriteData(*static_cast<Stream*>(source->ptr), size);
    const bool is_full = self.output_->size() >= self.output_bytes_max_;
    return is_full ? NGHTTP2_ERR_PAUSE : 0;
  }

  static nghttp2_session* Create(Session& self) {
    nghttp2_session_callbacks* all = nullptr;
    PARAMO_CHECK(nghttp2_session_callbacks_new(&all) == 0);
    nghttp2_session_callbacks_set_on_begin_headers_callback(all, BeginHeaders);
    nghttp2_session_callbacks_set_on_header_callback(all, ReadHeader);
    nghttp2_session_callbacks_set_on_invalid_header_callback(all, RejectHeader);
    nghttp2_session_callbacks_set_on_data_chunk_recv_callback(all, ReadData);
    nghttp2_session_callbacks_set_on_frame_recv_callback(all, FrameReceived);
    nghttp2_session_callbacks_set_on_frame_send_callback(all, FrameSent);
    nghttp2_session_callbacks_set_on_stream_close_callback(all, StreamClosed);
    nghttp2_session_callbacks_set_send_data_callback(all, SendData);
    nghttp2_session* http = CreateLimitedSession(all, &self);
    nghttp2_session_callbacks_del(all);
    return http;
  }
};

Session::Session(const Options& options, std::shared_ptr<const Caller> caller,
                 Authorize authorize)
    : options_(options),
      caller_(std::move(caller)),
      authorize_(std::move(authorize)),
      http_(Callbacks::Create(*this)) {}

Session::~Session() {
  nghttp2_session_del(http_);
  for (Stream& stream : streams_) Close(stream);
}

absl::Status Session::Receive(absl::string_view bytes,
                              absl::Duration reply_delay) {
  received_at_ = options_.clock.Now();
  reply_delay_ = reply_delay;
  PARAMO_RETURN_IF_ERROR(filter_.Receive(bytes, [&](absl::string_view part) {
    const ssize_t result = nghttp2_session_mem_recv(
        http_, reinterpret_cast<const uint8_t*>(part.data()), part.size());
    return result < 0 ? ProtocolError(result) : absl::OkStatus();
  }));
  if (nghttp2_session_get_outbound_queue_size(http_) > kQueuedFramesMax) {
    return ProtocolError(NGHTTP2_ERR_FLOODED);
  }
  return absl::OkStatus();
}

void Session::Deliver(Reply reply) {
  Stream* stream = Find(reply.stream);
  if (stream == nullptr || stream->status) {
    if (reply.sent) reply.sent(false);
    return;
  }
  if (reply.message != nullptr) Respond(*stream, std::move(reply.message));
  if (!reply.sent) return Finish(*stream, reply.status);
  stream->sent = std::move(reply.sent);
}

absl::Status Session::Produce(std::string& output, size_t bytes_max) {
  output_ = &output;
  output_bytes_max_ = bytes_max;
  while (output.size() < bytes_max) {
    const uint8_t* frame = nullptr;
    const ssize_t size = nghttp2_session_mem_send(http_, &frame);
    if (size < 0) return ProtocolError(size);
    if (size == 0) break;
    output.append(reinterpret_cast<const char*>(frame), size);
  }
  return absl::OkStatus();
}

void Session::ExpireCalls() {
  const absl::Duration now = options_.clock.Now();
  for (Stream& stream : streams_) {
    if (now < stream.deadline) continue;
    stream.deadline = absl::InfiniteDuration();
    // A status cannot overtake the rest of a reply.
    if (stream.has_responded) {
      nghttp2_submit_rst_stream(http_, 0, stream.id, NGHTTP2_CANCEL);
    } else {
      Finish(stream, absl::DeadlineExceededError("the deadline has passed"));
    }
  }
}

void Session::Ping() { nghttp2_submit_ping(http_, 0, nullptr); }

void Session::AskToLeave() { nghttp2_submit_shutdown_notice(http_); }

void Session::RefuseNewCalls() {
  if (std::exchange(is_refusing_, true)) return;
  nghttp2_submit_goaway(http_, 0,
                        nghttp2_session_get_last_proc_stream_id(http_),
                        NGHTTP2_NO_ERROR, nullptr, 0);
}

bool Session::IsOver() const {
  if (has_pinged_too_often_ && has_failed_) return true;
  return nghttp2_session_want_read(http_) == 0 &&
         nghttp2_session_want_write(http_) == 0;
}

bool Session::IsBlocked() const {
  return nghttp2_session_get_remote_window_size(http_) <= 0;
}

absl::Duration Session::IdleTime() const {
  return streams_.empty() ? options_.clock.Now() - idle_since_
                          : absl::ZeroDuration();
}

Session::Stream* Session::Find(int32_t id) {
  // Most headers and frames belong to the newest stream.
  if (!streams_.empty() && streams_.front().id == id) return &streams_.front();
  return static_cast<Stream*>(nghttp2_session_get_stream_user_data(http_, id));
}

void Session::Open(Stream& stream) {
  absl::Status status = stream.head.Check();
  if (status.ok()) status = authorize_(stream.head.method()->first);
  if (status.ok() && streams_.size() > kUnchargedStreams &&
      !options_.partial_requests.TryCharge(kStreamBytes, stream.charge)) {
    status = absl::ResourceExhaustedError("too many calls are open at once");
  }
  if (!status.ok()) return Finish(stream, status);
  stream.deadline = received_at_ + stream.head.timeout();
  stream.is_allowed = true;
}

void Session::Read(Stream& stream, absl::string_view bytes) {
  while (stream.WantsInput() && !bytes.empty()) {
    auto request = stream.reader.Read(bytes, stream.head.encoding(),
                                      options_.request_bytes_max,
                                      options_.partial_requests);
    if (!request.ok()) return Finish(stream, request.status());
    if (!request->has_value()) return;
    const Method& method = stream.head.method()->second;
    if (method.answer) {
      Respond(stream, std::make_shared<std::string>(method.answer(**request)));
    } else {
      stream.call = std::make_shared<Call>(
          caller_, stream.id, stream.deadline - received_at_, reply_delay_);
      method.handler(stream.call, std::move(**request));
    }
  }
}

void Session::EndInput(Stream& stream) {
  if (!stream.WantsInput()) return;
  Finish(stream, stream.head.method()->second.answer
                     ? absl::OkStatus()
                     : absl::InvalidArgumentError("a call without a request"));
}

void Session::CheckPing() {
  if (pings_.Allow(received_at_)) return;
  if (std::exchange(has_pinged_too_often_, true)) return;
  // gRPC's clients recognise this text, and double their keepalive period.
  constexpr absl::string_view kCause = "too_many_pings";
  nghttp2_submit_goaway(
      http_, 0, nghttp2_session_get_last_proc_stream_id(http_),
      NGHTTP2_ENHANCE_YOUR_CALM,
      reinterpret_cast<const uint8_t*>(kCause.data()), kCause.size());
}

void Session::Respond(Stream& stream, SideCall::Bytes message) {
  BudgetCharge charge;
  if (stream.messages.size() >= kQueuedMessagesMax ||
      !ReserveReply(message->size(), charge)) {
    options_.dropped_replies.Add();
    return Finish(stream,
                  absl::ResourceExhaustedError(
                      "too many replies are waiting for this client; send "
                      "fewer calls at once, or give the server more memory"));
  }
  unsent_bytes_ += message->size();
  stream.messages.push_back({std::move(message), std::move(charge)});
  if (std::exchange(stream.has_responded, true)) {
    nghttp2_session_resume_data(http_, stream.id);
    return;
  }
  ResponseHeaders::SubmitStart(http_, stream.id,
                               {{.ptr = &stream}, Callbacks::PlanData});
}

// A connection gets no more than it leaves free, so that a stalled client
// cannot take the room for the replies of the others.
bool Session::ReserveReply(size_t bytes, BudgetCharge& charge) const {
  if (unsent_bytes_ <= kUnsentBytesMin) return true;
  Budget& budget = options_.unsent_replies;
  return unsent_bytes_ + budget.held() <= budget.bytes_max() &&
         budget.TryCharge(bytes, charge);
}

void Session::Finish(Stream& stream, const absl::Status& status) {
  if (stream.status) return;
  stream.status = status;
  if (stream.has_responded) {
    nghttp2_session_resume_data(http_, stream.id);
  } else {
    headers_.SubmitOnlyStatus(http_, stream.id, stream.head.http_status(),
                              status);
  }
}

void Session::WriteData(Stream& stream, size_t bytes) {
  const std::string& message = *stream.messages.front().bytes;
  const MessagePrefix prefix = MakePrefix(message.size());
  for (; bytes > 0 && stream.offset < prefix.size(); --bytes) {
    output_->push_back(prefix[stream.offset++]);
  }
  if (bytes > 0) output_->append(message, stream.offset - prefix.size(), bytes);
  stream.offset += bytes;
  if (stream.BytesLeft() != 0) return;
  unsent_bytes_ -= message.size();
  stream.messages.erase(stream.messages.begin());
  stream.offset = 0;
  if (stream.sent) std::exchange(stream.sent, nullptr)(true);
}

void Session::Close(Stream& stream) {
  for (const auto& message : stream.messages) {
    unsent_bytes_ -= message.bytes->size();
  }
  if (stream.sent) stream.sent(false);
  if (stream.call != nullptr) stream.call->End();
}

}  // namespace paramo::rpc
