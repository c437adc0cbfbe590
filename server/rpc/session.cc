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

namespace paramo::rpc {
namespace {

// Requests must not wait in the client, where the server cannot refuse them.
constexpr int32_t kWindowBytes = 64 << 20;
constexpr uint32_t kFrameBytesMax = (16 << 20) - 1;
// These limit a client that sends without reading.
constexpr size_t kQueuedFramesMax = 16 * kCallsPerConnectionMax;
constexpr size_t kQueuedMessagesMax = 256;
// A stalled client must not take the room for the replies of the others.
constexpr size_t kUnsentBytesMin = size_t{1} << 20;

absl::string_view AsText(const uint8_t* bytes, size_t size) {
  return {reinterpret_cast<const char*>(bytes), size};
}

// `name` is a literal. nghttp2 copies the value.
nghttp2_nv MakeHeader(absl::string_view name, absl::string_view value) {
  const auto bytes = [](absl::string_view text) {
    return reinterpret_cast<uint8_t*>(const_cast<char*>(text.data()));
  };
  return {bytes(name), bytes(value), name.size(), value.size(),
          NGHTTP2_NV_FLAG_NO_COPY_NAME};
}

absl::Status ProtocolError(ssize_t code) {
  if (code == NGHTTP2_ERR_BAD_CLIENT_MAGIC) {
    return absl::InvalidArgumentError(
        "the client does not speak gRPC, or it uses TLS and this process has "
        "no --tls-dir");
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

struct Session::Stream : CallHead {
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
    static_cast<CallHead&>(stream) = Of(user).head_;
    stream.id = frame->hd.stream_id;
    stream.place = Of(user).streams_.begin();
    return nghttp2_session_set_stream_user_data(http, stream.id, &stream);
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
    } else if (frame->hd.type == NGHTTP2_PING && self.is_leaving_ &&
               (frame->hd.flags & NGHTTP2_FLAG_ACK) != 0) {
      self.RefuseNewCalls();
    } else if (frame->hd.type == NGHTTP2_SETTINGS) {
      self.refusals_.Forget();  // SETTINGS may resize HPACK's table.
    }
    return 0;
  }

  static int FrameSent(nghttp2_session* http, const nghttp2_frame* frame,
                       void* user) {
    if (frame->hd.type == NGHTTP2_GOAWAY &&
        !std::exchange(Of(user).is_leaving_, true)) {
      // The reply to this ping follows the client's last call. An earlier ping
      // would overtake the GOAWAY in nghttp2's queue.
      nghttp2_submit_ping(http, 0, nullptr);
    }
    return 0;
  }

  static int StreamClosed(nghttp2_session*, int32_t id, uint32_t /*error*/,
                          void* user) {
    Session& self = Of(user);
    if (Stream* stream = self.Find(id)) {
      self.Close(*stream);
      self.streams_.erase(stream->place);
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
      Of(user).SubmitStatus(stream);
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
    nghttp2_option* option = nullptr;
    PARAMO_CHECK(nghttp2_session_callbacks_new(&all) == 0 &&
                 nghttp2_option_new(&option) == 0);
    nghttp2_session_callbacks_set_on_begin_headers_callback(all, BeginHeaders);
    nghttp2_session_callbacks_set_on_data_chunk_recv_callback(all, ReadData);
    nghttp2_session_callbacks_set_on_frame_recv_callback(all, FrameReceived);
    nghttp2_session_callbacks_set_on_frame_send_callback(all, FrameSent);
    nghttp2_session_callbacks_set_on_stream_close_callback(all, StreamClosed);
    nghttp2_session_callbacks_set_send_data_callback(all, SendData);
    // The gate has replaced the headers.
    nghttp2_option_set_no_http_messaging(option, 1);
    nghttp2_option_set_no_closed_streams(option, 1);
    nghttp2_option_set_max_outbound_ack(option, kQueuedFramesMax);
    // Each hedge and each missed deadline resets a stream, and the default
    // allows only 33 a second. The service limits the work of such calls.
    nghttp2_option_set_stream_reset_rate_limit(option, UINT32_MAX, UINT32_MAX);
    nghttp2_session* http = nullptr;
    PARAMO_CHECK(nghttp2_session_server_new2(&http, all, &self, option) == 0);
    nghttp2_option_del(option);
    nghttp2_session_callbacks_del(all);
    return http;
  }
};

Session::Session(const Options& options, std::shared_ptr<const Caller> caller,
                 Admitter::Authorize authorize)
    : options_(options),
      caller_(std::move(caller)),
      admitter_(std::move(authorize)),
      http_(Callbacks::Create(*this)) {
  const auto settings = std::to_array<nghttp2_settings_entry>(
      {{NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, kCallsPerConnectionMax},
       {NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, kWindowBytes},
       {NGHTTP2_SETTINGS_MAX_FRAME_SIZE, kFrameBytesMax},
       // Replies are then sent in order. Interleaved ones would all be late.
       {NGHTTP2_SETTINGS_NO_RFC7540_PRIORITIES, 1}});
  nghttp2_submit_settings(http_, 0, settings.data(), settings.size());
  nghttp2_session_set_local_window_size(http_, 0, 0, kWindowBytes);
}

Session::~Session() {
  nghttp2_session_del(http_);
  for (Stream& stream : streams_) Close(stream);
}

absl::Status Session::Receive(absl::string_view bytes,
                              absl::Duration reply_delay) {
  const auto screen = std::bind_front(&Session::Screen, this);
  const auto pass = std::bind_front(&Session::Pass, this);
  admitter_.BeginBatch(options_.clock.Now(), reply_delay);
  const absl::Status received = gate_.Receive(bytes, {screen, pass});
  admitter_.EndBatch();
  PARAMO_RETURN_IF_ERROR(received);
  if (nghttp2_session_get_outbound_queue_size(http_) > kQueuedFramesMax) {
    return ProtocolError(NGHTTP2_ERR_FLOODED);
  }
  return absl::OkStatus();
}

absl::Status Session::Pass(absl::string_view bytes) {
  if (buffer_.size() == 0) return Feed(bytes);
  buffer_.Append(bytes);
  return FeedBuffered(0);
}

absl::Status Session::OpenBuffered(size_t count) {
  admitter_.BeginBatch(options_.clock.Now(), admitter_.reply_delay());
  absl::Status opened = FeedBuffered(count);
  admitter_.EndBatch();
  return opened;
}

absl::Status Session::FeedBuffered(size_t count) {
  // Unsent replies may be waiting for a WINDOW_UPDATE that is in the buffer.
  if (buffer_.MustFlush() || unsent_bytes_ != 0) count = buffer_.size();
  for (; count > 0 && buffer_.size() > 0; --count) {
    PARAMO_RETURN_IF_ERROR(Feed(buffer_.Pop(admitter_.now(), head_)));
  }
  buffer_.Trim();
  return absl::OkStatus();
}

absl::Status Session::Feed(absl::string_view bytes) {
  const ssize_t result = nghttp2_session_mem_recv(
      http_, reinterpret_cast<const uint8_t*>(bytes.data()), bytes.size());
  return result < 0 ? ProtocolError(result) : absl::OkStatus();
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
  if (output.size() < bytes_max) refusals_.Produce(output);
  while (output.size() < bytes_max) {
    const uint8_t* frame = nullptr;
    const ssize_t size = nghttp2_session_mem_send(http_, &frame);
    if (size < 0) return ProtocolError(size);
    if (size == 0) break;
    output.append(reinterpret_cast<const char*>(frame), size);
    refusals_.Observe(
        AsText(frame, size),
        nghttp2_session_get_hd_deflate_dynamic_table_size(http_) != 0);
  }
  return absl::OkStatus();
}

void Session::AskToLeave() { nghttp2_submit_shutdown_notice(http_); }

void Session::RefuseNewCalls() {
  nghttp2_submit_goaway(http_, 0,
                        nghttp2_session_get_last_proc_stream_id(http_),
                        NGHTTP2_NO_ERROR, nullptr, 0);
}

bool Session::IsOver() const {
  return nghttp2_session_want_read(http_) == 0 &&
         nghttp2_session_want_write(http_) == 0;
}

bool Session::IsBlocked() const {
  return nghttp2_session_get_remote_window_size(http_) <= 0;
}

Session::Stream* Session::Find(int32_t id) {
  // Most frames belong to the newest stream.
  if (!streams_.empty() && streams_.front().id == id) return &streams_.front();
  return static_cast<Stream*>(nghttp2_session_get_stream_user_data(http_, id));
}

bool Session::Screen(uint32_t id, const Headers& headers,
                     absl::string_view request) {
  if (head_.method == nullptr || head_.method->first != headers.path) {
    const auto found = options_.methods.find(headers.path);
    head_.method = found == options_.methods.end() ? nullptr : &*found;
  }
  head_.is_screened =
      !request.empty() && !is_leaving_ && head_.method != nullptr;
  if (head_.is_screened) {
    const absl::Status& access = admitter_.CheckAccess(*head_.method);
    const absl::Status& verdict =
        access.ok() ? admitter_.CheckRoom(head_.method->second, headers.timeout,
                                          request)
                    : access;
    if (!verdict.ok() && refusals_.Write(id, verdict)) {
      refusals_.ReturnWindow(request.size());
      buffer_.NoteRefusal(admitter_.now());
      return true;
    }
    head_.verdict = verdict;
  }
  head_.deadline = admitter_.now() + headers.timeout;
  head_.buffered_for = absl::ZeroDuration();
  buffer_.Offer(head_, request, admitter_.now());
  return false;
}

void Session::Open(Stream& stream) {
  if (stream.method == nullptr) {
    return Finish(stream, absl::UnimplementedError(
                              "a serving process has no such method"));
  }
  if (!stream.is_screened) {
    stream.verdict = admitter_.CheckAccess(*stream.method);
  }
  if (!stream.verdict.ok()) return Finish(stream, stream.verdict);
  stream.is_allowed = true;
}

void Session::Read(Stream& stream, absl::string_view bytes) {
  if (!stream.WantsInput()) return;
  const Method& method = stream.method->second;
  const absl::Duration timeout = stream.deadline - admitter_.now();
  if (!std::exchange(stream.is_screened, true)) {
    const absl::Status& admitted = admitter_.CheckRoom(method, timeout, bytes);
    if (!admitted.ok()) return Finish(stream, admitted);
  }
  while (stream.WantsInput() && !bytes.empty()) {
    auto request = stream.reader.Read(bytes, options_.request_bytes_max,
                                      options_.partial_requests);
    if (!request.ok()) return Finish(stream, request.status());
    if (!request->has_value()) return;
    if (method.answer) {
      Respond(stream, std::make_shared<std::string>(method.answer(**request)));
    } else {
      stream.call = std::make_shared<Call>(caller_, stream.id, timeout,
                                           stream.buffered_for);
      method.handler(stream.call, std::move(**request));
    }
  }
}

void Session::EndInput(Stream& stream) {
  if (!stream.WantsInput()) return;
  Finish(stream, stream.method->second.answer
                     ? absl::OkStatus()
                     : absl::InvalidArgumentError("a call without a request"));
}

void Session::Respond(Stream& stream, SideCall::Bytes message) {
  BudgetCharge charge;
  if (stream.messages.size() >= kQueuedMessagesMax ||
      (unsent_bytes_ > kUnsentBytesMin &&
       !options_.unsent_replies.TryCharge(message->size(), charge))) {
    options_.dropped_replies.Add();
    return Finish(stream,
                  absl::ResourceExhaustedError(
                      "too many replies are waiting for this client; send "
                      "fewer calls at once, or raise --memory-limit"));
  }
  unsent_bytes_ += message->size();
  stream.messages.push_back({std::move(message), std::move(charge)});
  if (std::exchange(stream.has_responded, true)) {
    nghttp2_session_resume_data(http_, stream.id);
    return;
  }
  const std::array headers = {MakeHeader(":status", "200"),
                              MakeHeader("content-type", "application/grpc")};
  const nghttp2_data_provider data = {{.ptr = &stream}, Callbacks::PlanData};
  nghttp2_submit_response(http_, stream.id, headers.data(), headers.size(),
                          &data);
}

void Session::Finish(Stream& stream, const absl::Status& status) {
  if (stream.status) return;
  stream.status = status;
  if (!stream.has_responded) return SubmitStatus(stream);
  nghttp2_session_resume_data(http_, stream.id);
}

// A response without a message has its status among its first headers.
void Session::SubmitStatus(const Stream& stream) {
  const absl::Status& status = *stream.status;
  if (!status.ok() && status != last_error_) {
    last_error_ = status;
    last_error_text_ = EncodeStatusText(status.message());
  }
  const std::string code = std::to_string(status.raw_code());
  const std::array headers = {MakeHeader(":status", "200"),
                              MakeHeader("content-type", "application/grpc"),
                              MakeHeader("grpc-status", code),
                              MakeHeader("grpc-message", last_error_text_)};
  const size_t count = headers.size() - (status.ok() ? 1 : 0);
  if (stream.has_responded) {
    nghttp2_submit_trailer(http_, stream.id, &headers[2], count - 2);
  } else {
    nghttp2_submit_response(http_, stream.id, headers.data(), count, nullptr);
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
