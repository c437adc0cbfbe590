// A read-only HTTP server on cpp-httplib, for metrics, probes and the
// dashboard.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <string>

#include "absl/status/statusor.h"
#include "absl/time/time.h"

namespace paramo {

struct HttpRequest {
  std::string path;
  std::map<std::string, std::string> query;
  std::string host;           // the header, or empty
  std::string authorization;  // the header, or empty
};

struct HttpResponse {
  int status = 200;
  std::string body;
  std::string type = "text/plain; charset=utf-8";
  std::map<std::string, std::string> headers = {};
};

// Serves one GET or HEAD request per connection. Each thread holds at most one
// connection; the others wait in the listen queue. The destructor closes all
// connections and waits for running handlers.
class HttpServer {
 public:
  struct Options {
    std::string host;  // "localhost" or a numeric address
    int port = 0;      // 0 = any free port
    int threads = 4;
    // For receiving a whole request, and again for sending the response.
    absl::Duration timeout = absl::Seconds(2);
    std::function<HttpResponse(const HttpRequest&)> handler;  // any thread
  };

  // Errors: INVALID_ARGUMENT  `host` is not numeric
  //         UNAVAILABLE       the address cannot be bound
  static absl::StatusOr<std::unique_ptr<HttpServer>> Start(Options options);
  virtual ~HttpServer() = default;

  virtual int port() const = 0;
};

}  // namespace paramo
