// Signed HTTP requests to one S3 bucket, with retries.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/base/mutex.h"
#include "common/blob/s3_settings.h"

namespace paramo {

struct S3Request {
  std::string method;
  std::string object{};  // empty for a request about the bucket
  std::map<std::string, std::string> query{};  // SigV4 requires sorted names
  std::vector<std::string> headers{};
  absl::string_view body{};
};

struct S3Response {
  int64_t http_code = 0;
  std::map<std::string, std::string> headers;  // names in lower case
  std::string body;
};

// Maps a response to the codes of BlobStore; UNAVAILABLE means "retry".
absl::Status S3ResponseStatus(const S3Request& request,
                              const S3Response& response);

// Returns the HTTP URL of `request`.
std::string S3RequestUrl(const S3Settings& settings, const std::string& bucket,
                         const S3Request& request);

// Keeps connections open between requests. Threads: any.
class S3Client {
 public:
  S3Client(S3Settings settings, std::string bucket);

  // Retries network errors and server errors with exponential backoff.
  absl::StatusOr<S3Response> Send(const S3Request& request);
  // Makes one attempt.
  absl::StatusOr<S3Response> SendOnce(const S3Request& request);

 private:
  using Handle = std::unique_ptr<void, void (*)(void*)>;  // CURL

  Handle TakeHandle();

  const S3Settings settings_;
  const std::string bucket_;
  Mutex mu_;
  std::vector<Handle> idle_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
