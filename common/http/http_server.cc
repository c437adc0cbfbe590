// cpp-httplib binds, parses requests and formats responses. Its own socket loop
// is bypassed: the packaged versions use select(), so they fail once a process
// has 1,024 descriptors, and they do not bound a request's size or duration.
#include "common/http/http_server.h"

#include <fcntl.h>
#include <poll.h>
#include <sys/eventfd.h>

#include <algorithm>
#include <thread>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/descriptor.h"
#include "common/base/limits.h"
#include "common/clock/deadline.h"
#include "common/http/httplib_support.h"

namespace paramo {
namespace {

// Returns false after `timeout`, or when `stop` is readable.
bool WaitReady(pollfd wanted, int stop, absl::Duration timeout) {
  pollfd ready[] = {wanted, {stop, POLLIN, 0}};
  const timespec wait = absl::ToTimespec(timeout);
  return timeout > absl::ZeroDuration() &&
         TEMP_FAILURE_RETRY(ppoll(ready, 2, &wait, nullptr)) > 0 &&
         ready[1].revents == 0;
}

// A connection that ends after kHttpHeadBytesMax bytes or at its deadline.
class BoundedStream final : public BlockingHttpStream {
 public:
  BoundedStream(int fd, int stop, absl::Duration timeout)
      : fd_(fd), stop_(stop), timeout_(timeout) {}

  ssize_t read(char* data, size_t size) override {
    if (consumed_ == received_) {
      if (received_ == sizeof head_) return 0;
      if (!Wait(POLLIN)) return -1;
      const ssize_t n =
          recv(fd_, head_ + received_, sizeof head_ - received_, 0);
      if (n <= 0) return n;
      received_ += n;
    }
    size = std::min(size, received_ - consumed_);
    std::copy_n(head_ + consumed_, size, data);
    consumed_ += size;
    return size;
  }

  ssize_t write(const char* data, size_t size) override {
    if (!std::exchange(writing_, true)) deadline_ = Deadline(clock_, timeout_);
    return Wait(POLLOUT) ? send(fd_, data, size, MSG_NOSIGNAL) : -1;
  }

 private:
  bool Wait(short events) const {
    return WaitReady({fd_, events, 0}, stop_, deadline_.left());
  }

  const int fd_;
  const int stop_;
  const absl::Duration timeout_;
  const SteadyClock clock_{};
  Deadline deadline_{clock_, timeout_};
  bool writing_ = false;
  char head_[kHttpHeadBytesMax];
  size_t received_ = 0;
  size_t consumed_ = 0;
};

class HttplibServer final : public HttpServer, private httplib::Server {
 public:
  explicit HttplibServer(HttpServer::Options options)
      : options_(std::move(options)) {
    // The default, SO_REUSEPORT, would let two processes share the port.
    set_socket_options([](socket_t fd) {
      const int on = 1;
      setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    });
    set_pre_routing_handler([this](const auto& request, auto& response) {
      Respond(request, response);
      return HandlerResponse::Handled;
    });
  }

  ~HttplibServer() override {
    eventfd_write(stop_.get(), 1);
    for (std::thread& thread : threads_) thread.join();
    if (svr_sock_ != INVALID_SOCKET) close(svr_sock_);
  }

  absl::Status Listen() {
    const std::string host =
        options_.host == "localhost" ? "127.0.0.1" : options_.host;
    errno = 0;
    if (options_.port == 0) {
      port_ = bind_to_any_port(host, AI_NUMERICHOST);
    } else if (bind_to_port(host, options_.port, AI_NUMERICHOST)) {
      port_ = options_.port;
    }
    if (port_ < 0 || !stop_.valid()) return BindError(host, errno);
    ::listen(svr_sock_, SOMAXCONN);
    fcntl(svr_sock_, F_SETFL, O_NONBLOCK);
    for (int i = 0; i < options_.threads; ++i) {
      threads_.emplace_back([this] { Accept(); });
    }
    return absl::OkStatus();
  }

  int port() const override { return port_; }

  using httplib::Server::process_request;

 private:
  absl::Status BindError(const std::string& host, int error) const {
    const std::string address = absl::StrCat(host, ":", options_.port);
    in6_addr parsed;
    if (inet_pton(AF_INET, host.c_str(), &parsed) != 1 &&
        inet_pton(AF_INET6, host.c_str(), &parsed) != 1) {
      return absl::InvalidArgumentError(
          address + " is not numeric; write something like 127.0.0.1:9100");
    }
    return absl::UnavailableError(absl::StrCat(
        address, ": ", strerror(error), "; choose another port, or 0 for any"));
  }

  void Accept() {
    pthread_setname_np(pthread_self(), "http");
    while (WaitReady({svr_sock_, POLLIN, 0}, stop_.get(),
                     absl::InfiniteDuration())) {
      const Descriptor connection(
          accept4(svr_sock_, nullptr, nullptr, SOCK_CLOEXEC | SOCK_NONBLOCK));
      if (connection.valid()) {
        BoundedStream stream(connection.get(), stop_.get(), options_.timeout);
        ProcessHttpRequest(*this, stream, /*is_last=*/true);
      } else if (errno != EAGAIN) {
        // Without a free descriptor the listener stays readable.
        WaitReady({-1, 0, 0}, stop_.get(), absl::Milliseconds(100));
      }
    }
  }

  void Respond(const httplib::Request& in, httplib::Response& out) const {
    HttpResponse response = {.status = 405,
                             .body = "this server is read-only\n",
                             .headers = {{"Allow", "GET, HEAD"}}};
    if (in.method == "GET" || in.method == "HEAD") {
      response = options_.handler({in.path,
                                   {in.params.begin(), in.params.end()},
                                   in.get_header_value("Host"),
                                   in.get_header_value("Authorization")});
    }
    out.status = response.status;
    out.headers.insert(response.headers.begin(), response.headers.end());
    out.set_content(response.body, response.type);
  }

  const HttpServer::Options options_;
  const Descriptor stop_{eventfd(0, EFD_CLOEXEC)};
  int port_ = -1;
  std::vector<std::thread> threads_;
};

}  // namespace

absl::StatusOr<std::unique_ptr<HttpServer>> HttpServer::Start(Options options) {
  auto server = std::make_unique<HttplibServer>(std::move(options));
  if (absl::Status status = server->Listen(); !status.ok()) return status;
  return std::unique_ptr<HttpServer>(std::move(server));
}

}  // namespace paramo
