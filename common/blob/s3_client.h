// Signed HTTP requests to one S3 bucket, with retries.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <map>
#include <string>

#include "absl/status/statusor.h"
#include "common/blob/credential_cache.h"
#include "common/blob/http_client.h"
#include "common/blob/s3_settings.h"

namespace paramo {

struct S3Request {
  std::string method;
  std::string object{};  // empty for a request about the bucket
  std::map<std::string, std::string> query{};  // SigV4 requires sorted names
  HttpHeaders headers{};
  absl::string_view body{};
  std::function<bool()> is_cancelled{};  // as in HttpCall; also ends retries
};

using S3Response = HttpReply;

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

  // Retries network errors and server errors with exponential backoff, and
  // throttled requests also as S3Settings::throttle_patience says.
  absl::StatusOr<S3Response> Send(const S3Request& request);
  // Makes one attempt, and a second if S3 rejects temporary credentials and
  // their source has others, or if S3 rejects this host's date.
  absl::StatusOr<S3Response> SendOnce(const S3Request& request);

 private:
  // This host's date, corrected after S3 has rejected it.
  absl::Time ServiceDate() const;
  // Returns whether `refusal` shows that S3's date is far from `signed_at`.
  bool CorrectDate(const S3Response& refusal, absl::Time signed_at);
  absl::StatusOr<S3Response> SendSigned(const S3Request& request,
                                        const AwsCredentials& credentials);

  const S3Settings settings_;
  const std::string bucket_;
  HttpClient http_;
  CredentialCache credentials_;
  std::atomic<bool> was_throttled_{false};  // orders no other data
  std::atomic<int64_t> skew_seconds_{0};    // relaxed: a number on its own
};

}  // namespace paramo
