#include "server/serving/scoring/rest_connection.h"

#include <poll.h>
#include <sys/socket.h>

#include <algorithm>
#include <array>
#include <cstdint>
#include <memory>
#include <span>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/clock/deadline.h"
#include "common/http/httplib_support.h"
#include "common/link/tcp.h"
#include "common/serving/overload.h"

namespace paramo::serving {
namespace {

// The library may read this much without delivering a part of the body. The
// limit bounds the line that gives a chunk's size.
constexpr size_t kFramingBytesMax = size_t{64} << 10;
constexpr absl::Duration kLingerTime = absl::Seconds(2);
// How long a probe waits for a reset: a few round trips within a data centre.
constexpr int kProbeMillis = 5;

// Buffers a link in both directions, and limits the time and size of reads.
class RestStream final : public BlockingHttpStream {
 public:
  RestStream(std::unique_ptr<link::Link> link, int stop)
      : link_(std::move(link)), stop_(stop) {}

  // Returns false if no request starts before the timeout or the server's stop.
  bool AwaitRequest(absl::Duration timeout) {
    deadline_ = Deadline(clock_, timeout);
    if (!Fill(stop_)) return false;
    deadline_ = Deadline(clock_, kRestTimeout);
    Allow(kHttpHeadBytesMax);
    return true;
  }

  // Sets how many more bytes may be read.
  void Allow(size_t bytes) { allowance_ = bytes; }

  ssize_t read(char* data, size_t size) override {
    // The client may be waiting for "100 Continue".
    if (allowance_ == 0 || !Flush() || !Fill(/*stop=*/-1)) return -1;
    size = std::min({size, allowance_, unread_.size()});
    std::copy_n(unread_.data(), size, data);
    unread_ = unread_.subspan(size);
    allowance_ -= size;
    return size;
  }

  ssize_t write(const char* data, size_t size) override {
    output_.append(data, size);
    return size;
  }

  bool Flush() {
    if (output_.empty()) return true;
    deadline_ = Deadline(clock_, kRestTimeout);
    const std::string text = std::exchange(output_, {});
    const size_t sent_early = std::exchange(is_probed_, false) ? 1 : 0;
    auto rest = std::as_bytes(std::span(text)).subspan(sent_early);
    while (!rest.empty()) {
      const absl::StatusOr<size_t> sent = link_->Write(rest);
      if (!sent.ok()) return false;
      if (*sent == 0 && !Wait(link_->WriteEvent(), /*stop=*/-1)) return false;
      rest = rest.subspan(*sent);
    }
    return true;
  }

  bool IsReset() const { return Poll(0); }

  // A client that only stops sending still waits for its response, but TCP
  // reports that like a close. The stream therefore sends the first byte of
  // "HTTP/1.1" early, which a closed socket answers with a reset.
  bool HasClosed() {
    if (!Poll(POLLRDHUP)) return false;
    if (is_probed_ || !Poll(POLLOUT)) return IsReset();
    output_.assign(1, 'H');
    if (!Flush()) return true;
    is_probed_ = true;
    return Poll(0, kProbeMillis);
  }

  // Closing a socket with unread input would discard the response.
  void Linger() {
    ::shutdown(link_->ReadEvent().fd, SHUT_WR);
    deadline_ = Deadline(clock_, kLingerTime);
    while (Fill(stop_)) unread_ = {};
  }

 private:
  // Returns whether the socket has one of `events`, or was reset.
  bool Poll(int16_t events, int wait_millis = 0) const {
    pollfd event = {link_->ReadEvent().fd, events, 0};
    return ::poll(&event, 1, wait_millis) > 0;
  }

  bool Fill(int stop) {
    while (unread_.empty()) {
      const auto got = link_->Read(std::as_writable_bytes(std::span(input_)));
      if (!got.ok() || deadline_.passed()) return false;
      if (*got == 0 && !Wait(link_->ReadEvent(), stop)) return false;
      unread_ = {input_.data(), *got};
    }
    return true;
  }

  bool Wait(pollfd wanted, int stop) const {
    pollfd events[] = {wanted, {stop, POLLIN, 0}};
    const timespec wait = absl::ToTimespec(deadline_.left());
    return TEMP_FAILURE_RETRY(ppoll(events, 2, &wait, nullptr)) > 0 &&
           events[0].revents != 0;
  }

  const std::unique_ptr<link::Link> link_;
  const int stop_;
  const SteadyClock clock_{};
  Deadline deadline_{clock_, kRestTimeout};
  size_t allowance_ = 0;
  std::array<char, 16 << 10> input_;
  std::span<char> unread_;  // of input_
  std::string output_;
  bool is_probed_ = false;  // the next response's first byte has been sent
};

// The body of one request, and its share of the server's memory.
class RestBody {
 public:
  explicit RestBody(RestShared& shared) : shared_(shared) {}

  absl::StatusOr<absl::string_view> Read(const httplib::Request& request,
                                         const httplib::ContentReader& reader,
                                         RestStream& stream) {
    PARAMO_RETURN_IF_ERROR(CheckHeaders(request));
    absl::Status status;
    stream.Allow(kFramingBytesMax);
    is_complete_ = reader([&](const char* data, size_t size) {
      if (size > 0) stream.Allow(kFramingBytesMax);
      status.Update(Append({data, size}));
      return status.ok();
    });
    PARAMO_RETURN_IF_ERROR(status);
    if (is_complete_) return text_;
    return absl::InvalidArgumentError(
        absl::StrCat("the body could not be decoded, or did not arrive within ",
                     absl::FormatDuration(kRestTimeout)));
  }

  bool is_complete() const { return is_complete_; }

 private:
  absl::Status CheckHeaders(const httplib::Request& request) const {
    const std::string coding = request.get_header_value("Content-Encoding");
    if (!coding.empty() && coding != "identity" && coding != "gzip" &&
        coding != "deflate") {
      return absl::InvalidArgumentError(
          "Content-Encoding must be gzip or deflate");
    }
    // With several such headers, a proxy might find another end of the body.
    const size_t framings = request.headers.count("Content-Length") +
                            request.headers.count("Transfer-Encoding");
    size_t length = 0;
    if (framings == 1 &&
        (absl::EqualsIgnoreCase(request.get_header_value("Transfer-Encoding"),
                                "chunked") ||
         absl::SimpleAtoi(request.get_header_value("Content-Length"),
                          &length))) {
      return CheckSize(length);
    }
    return absl::InvalidArgumentError(
        "the request needs a body with either one Content-Length or "
        "Transfer-Encoding: chunked");
  }

  absl::Status CheckSize(size_t bytes) const {
    if (bytes <= shared_.options.body_bytes_max) return absl::OkStatus();
    return absl::OutOfRangeError(
        absl::StrCat("the body has more than ", shared_.options.body_bytes_max,
                     " bytes; send fewer examples at once"));
  }

  absl::Status Append(absl::string_view part) {
    const size_t bytes = text_.size() + part.size();
    PARAMO_RETURN_IF_ERROR(CheckSize(bytes));
    if (!shared_.bodies.TryCharge(bytes, charge_)) {
      return OverloadedError(
          "the memory for request bodies is full; send fewer requests at once, "
          "or add copies or memory");
    }
    text_.append(part.data(), part.size());
    return absl::OkStatus();
  }

  RestShared& shared_;
  BudgetCharge charge_;
  std::string text_;
  bool is_complete_ = false;
};

class RestConnection final : private httplib::Server {
 public:
  RestConnection(Descriptor socket, RestShared& shared)
      : shared_(shared),
        stream_(OpenLink(std::move(socket)), shared.stop.get()) {
    set_pre_routing_handler([this](const auto& in, auto& out) {
      if (in.method == "POST") return HandlerResponse::Unhandled;
      Respond(in, out, nullptr);
      return HandlerResponse::Handled;
    });
    Post("/", [this](const auto& in, auto& out, const auto& reader) {
      Respond(in, out, &reader);
    });
    set_post_routing_handler([this](const auto& in, httplib::Response& out) {
      out.headers.erase("Keep-Alive");  // states the library's own limits
      out.headers.erase("Connection");  // 0.43 would close after every error
      if (stays_open_ && in.get_header_value("Connection") != "close") return;
      out.set_header("Connection", "close");
    });
  }

  void Serve() {
    // The library must neither match paths nor decode forms.
    const auto prepare = [this](httplib::Request& request) {
      path_ = std::exchange(request.path, "/");
      request.headers.erase("Content-Type");
    };
    for (absl::Duration wait = kRestTimeout; stream_.AwaitRequest(wait);
         wait = kRestIdleTimeout) {
      stays_open_ = false;
      const bool has_more =
          ProcessHttpRequest(*this, stream_, /*is_last=*/false, prepare);
      if (!stream_.Flush()) return;
      if (!has_more || !stays_open_) return stream_.Linger();
    }
  }

  using httplib::Server::process_request;

 private:
  std::unique_ptr<link::Link> OpenLink(Descriptor socket) {
    auto plain = link::AdoptSocket(std::move(socket));
    if (shared_.options.tls == nullptr) return plain;
    const auto admit = [this](const tls::Identity& peer,
                              const std::string& chain) {
      caller_ = peer;
      chain_ = chain;
      return absl::OkStatus();
    };
    return link::AcceptTlsClient(std::move(plain), shared_.options.tls, admit,
                                 link::HttpVersion::k1);
  }

  void Respond(const httplib::Request& in, httplib::Response& out,
               const httplib::ContentReader* reader) {
    RestBody body(shared_);
    const auto read_body = [&]() -> absl::StatusOr<absl::string_view> {
      if (reader == nullptr) return absl::string_view();
      return body.Read(in, *reader, stream_);
    };
    const HttpResponse response = shared_.options.handler(
        {.method = in.method,
         .path = path_,
         .caller = caller_,
         .chain = chain_,
         .header = [&](const char* name) { return in.get_header_value(name); },
         .read_body = read_body,
         .is_cancelled = [this] { return stream_.IsReset(); },
         .has_closed = [this] { return stream_.HasClosed(); }});
    out.status = response.status;
    out.headers.insert(response.headers.begin(), response.headers.end());
    out.set_content(response.body, response.type);
    // An unread body would be taken for the next request.
    const bool has_body =
        in.has_header("Content-Length") || in.has_header("Transfer-Encoding");
    stays_open_ = (!has_body || body.is_complete()) &&
                  in.version == "HTTP/1.1" && !end_of_life_.passed() &&
                  !shared_.draining.load(std::memory_order_relaxed);
  }

  RestShared& shared_;
  const SteadyClock clock_{};
  const Deadline end_of_life_{clock_, shared_.options.connection_age_max};
  tls::Identity caller_;
  std::string chain_;
  RestStream stream_;

  // Of the current request.
  std::string path_;
  bool stays_open_ = false;
};

}  // namespace

void ServeRestConnection(Descriptor socket, RestShared& shared) {
  RestConnection(std::move(socket), shared).Serve();
}

}  // namespace paramo::serving
