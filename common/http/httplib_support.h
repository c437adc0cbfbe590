// What the servers on cpp-httplib share. They give the library a stream of
// their own, and must build with its versions 0.11 to 0.18.
#pragma once

#include <httplib.h>

#include <functional>
#include <string>

namespace paramo {

// A stream whose read and write do all the waiting.
class BlockingHttpStream : public httplib::Stream {
 public:
  bool is_readable() const override { return true; }
  bool is_writable() const override { return true; }
  void get_remote_ip_and_port(std::string&, int&) const override {}
  void get_local_ip_and_port(std::string&, int&) const override {}
  // The library only compares this with FD_SETSIZE.
  socket_t socket() const override { return INVALID_SOCKET; }
};

// Answers one request, and returns whether the client may send another.
// `prepare` may change the request before the request is routed.
// A template, because later versions of the library also take addresses.
bool ProcessHttpRequest(
    auto& server, httplib::Stream& stream, bool is_last,
    const std::function<void(httplib::Request&)>& prepare = nullptr) {
  // Ranges and Brotli would let a small request cost much memory and CPU.
  const auto simplify = [&](httplib::Request& request) {
    request.ranges.clear();
    request.headers.erase("Accept-Encoding");
    if (prepare) prepare(request);
  };
  bool closed = false;
  if constexpr (requires { server.process_request(stream, 1, closed, {}); }) {
    return server.process_request(stream, is_last, closed, simplify) && !closed;
  } else {
    return server.process_request(stream, "", 0, "", 0, is_last, closed,
                                  simplify) &&
           !closed;
  }
}

}  // namespace paramo
