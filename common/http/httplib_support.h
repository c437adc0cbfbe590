// What the servers on cpp-httplib share. They give the library a stream of
// their own, and must build with its versions 0.11 to 0.43.
#pragma once

#include <httplib.h>

#include <functional>
#include <string>
#include <string_view>

#include "absl/strings/ascii.h"

namespace paramo {

// A stream whose read and write do all the waiting.
class BlockingHttpStream : public httplib::Stream {
 public:
  bool is_readable() const override { return true; }
#ifdef CPPHTTPLIB_VERSION_NUM  // 0.18 and earlier lack it
  bool wait_readable() const override { return true; }
  bool wait_writable() const override { return true; }
  time_t duration() const override { return 0; }
#else
  bool is_writable() const override { return true; }
#endif
  void get_remote_ip_and_port(std::string&, int&) const override {}
  void get_local_ip_and_port(std::string&, int&) const override {}
  // The library only compares this with FD_SETSIZE.
  socket_t socket() const override { return INVALID_SOCKET; }
};

// Renames the Range headers of one request, so that the library ignores them.
// Before 0.16 it parses them with a recursive std::regex, and a long header
// overflows the stack.
class RangeHidingStream final : public BlockingHttpStream {
 public:
  explicit RangeHidingStream(httplib::Stream& stream) : stream_(stream) {}

  // The bytes that follow are the body, which passes unchanged.
  void EndHeaders() { in_headers_ = false; }

  ssize_t read(char* data, size_t size) override {
    constexpr std::string_view kName = "\nrange";
    const ssize_t count = stream_.read(data, size);
    for (ssize_t i = 0; in_headers_ && i < count; ++i) {
      if (absl::ascii_tolower(data[i]) != kName[matched_]) {
        matched_ = data[i] == '\n' ? 1 : 0;
      } else if (++matched_ == kName.size()) {
        data[i] = '_';
        matched_ = 0;
      }
    }
    return count;
  }

  ssize_t write(const char* data, size_t size) override {
    return stream_.write(data, size);
  }

 private:
  httplib::Stream& stream_;
  bool in_headers_ = true;
  size_t matched_ = 0;
};

// Answers one request, and returns whether the client may send another.
// `prepare` may change the request before the request is routed.
// A template, because later versions of the library also take addresses.
bool ProcessHttpRequest(
    auto& server, httplib::Stream& connection, bool is_last,
    const std::function<void(httplib::Request&)>& prepare = nullptr) {
  // Ranges and Brotli would let a small request cost much memory and CPU.
  RangeHidingStream stream(connection);
  const auto simplify = [&](httplib::Request& request) {
    stream.EndHeaders();
    request.headers.erase("Accept-Encoding");
#ifdef CPPHTTPLIB_VERSION_NUM
    // The library would wait for an unread body; the servers close instead.
    request.body_consumed_ = true;
#endif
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
