// Blocking HTTP requests through libcurl, for S3 and its credential services.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "common/base/mutex.h"

namespace paramo {

using HttpHeaders = std::map<std::string, std::string>;  // names in lower case

struct HttpCall {
  std::string method;
  std::string url;
  HttpHeaders headers{};
  absl::string_view body{};
  size_t reply_bytes_max = size_t{512} << 20;
  bool use_proxy = true;  // the one that the usual variables name, if any
  std::function<bool()> is_cancelled{};  // polled at least once a second
};

struct HttpReply {
  int64_t http_code = 0;
  HttpHeaders headers;
  std::string body;
};

// Encodes all bytes except letters, digits and those of `keep`.
std::string PercentEncode(absl::string_view text,
                          absl::string_view keep = "-._~");

// Detects a transfer in which no byte has moved for 20 s. A minimum speed would
// also end CompleteMultipartUpload, during which S3 sends only a space now and
// then, for minutes.
class StallDetector {
 public:
  static constexpr absl::Duration kTimeout = absl::Seconds(20);

  explicit StallDetector(absl::Duration now) : moved_at_(now) {}

  // `bytes` is the total that has been sent and received.
  bool IsStalled(int64_t bytes, absl::Duration now);

 private:
  int64_t bytes_ = 0;
  absl::Duration moved_at_;
};

// Keeps connections open between requests, and follows no redirects.
// Threads: any.
class HttpClient {
 public:
  // An empty `ca_bundle` selects the system's certificates.
  explicit HttpClient(std::string ca_bundle);

  // Makes one attempt. An HTTP error status is a reply, not an error.
  // Errors: UNAVAILABLE          no complete reply
  //         FAILED_PRECONDITION  the server's certificate is not trusted
  //         CANCELLED            call.is_cancelled has returned true
  absl::StatusOr<HttpReply> Perform(const HttpCall& call);

 private:
  using Handle = std::unique_ptr<void, void (*)(void*)>;  // CURL

  Handle TakeHandle();

  const std::string ca_bundle_;
  Mutex mu_;
  std::vector<Handle> idle_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
