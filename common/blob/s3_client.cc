#include "common/blob/s3_client.h"

#include <openssl/evp.h>
#include <openssl/md5.h>

#include <algorithm>
#include <pugixml.hpp>
#include <utility>

#include "absl/strings/escaping.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/blob/s3_signature.h"
#include "common/clock/calendar.h"

namespace paramo {
namespace {

constexpr absl::Duration kBackoffFirst = absl::Milliseconds(200);
constexpr absl::Duration kBackoffMax = absl::Seconds(10);

// A bucket with Object Lock refuses uploads without this header. It is left out
// where OpenSSL has no MD5, as in FIPS mode.
void AddContentMd5(HttpCall& call) {
  std::string digest(MD5_DIGEST_LENGTH, '\0');
  if (EVP_Digest(call.body.data(), call.body.size(),
                 reinterpret_cast<uint8_t*>(digest.data()), nullptr, EVP_md5(),
                 nullptr) == 1) {
    call.headers["content-md5"] = absl::Base64Escape(digest);
  }
}

// Services differ in the code for an expired token, and the response to HEAD
// has no body that could hold one, so only the status is examined.
bool MayRejectCredentials(const S3Response& response) {
  return response.http_code == 400 || response.http_code == 401 ||
         response.http_code == 403;
}

// `status` is from S3ResponseStatus.
bool IsThrottled(const absl::Status& status) {
  return absl::StartsWith(status.message(), "HTTP 503") ||
         absl::StartsWith(status.message(), "HTTP 429");
}

absl::Status PauseBeforeRetry(const S3Request& request, absl::Duration time) {
  constexpr absl::Duration kSlice = absl::Milliseconds(100);
  for (; time > absl::ZeroDuration(); time -= kSlice) {
    if (request.is_cancelled && request.is_cancelled()) {
      return absl::CancelledError("interrupted");
    }
    absl::SleepFor(std::min(time, kSlice));
  }
  return absl::OkStatus();
}

absl::StatusCode CodeOf(int64_t http_code, absl::string_view s3_code) {
  using Code = absl::StatusCode;
  if (http_code == 507 || absl::StrContains(s3_code, "QuotaExceeded")) {
    return Code::kResourceExhausted;
  }
  if (s3_code == "NoSuchBucket") return Code::kFailedPrecondition;
  if (s3_code == "RequestTimeout") return Code::kUnavailable;
  switch (http_code) {
    case 401:
    case 403:
      return Code::kPermissionDenied;
    case 404:
      return Code::kNotFound;
    case 412:
      return Code::kAlreadyExists;
    case 416:
      return Code::kOutOfRange;
    case 200:  // an error in the body of CompleteMultipartUpload
    case 408:
    case 409:  // a concurrent conditional write
    case 429:
    case 500:
    case 502:
    case 503:
    case 504:
      return Code::kUnavailable;
    default:
      return Code::kFailedPrecondition;
  }
}

}  // namespace

absl::Status S3ResponseStatus(const S3Request& request,
                              const S3Response& response) {
  const bool success = response.http_code / 100 == 2;
  if (success && request.method != "POST") return absl::OkStatus();
  pugi::xml_document document;
  const bool parsed =
      document.load_buffer(response.body.data(), response.body.size());
  const pugi::xml_node error = document.child("Error");
  if (success && parsed && !error) return absl::OkStatus();

  const absl::string_view s3_code = error.child_value("Code");
  // After a conflict, S3 requires a new upload instead of the same request.
  const bool upload_is_lost =
      request.method == "POST" && request.query.contains("uploadId") &&
      (response.http_code == 409 || s3_code == "ConditionalRequestConflict");
  const absl::StatusCode code = upload_is_lost
                                    ? absl::StatusCode::kAborted
                                    : CodeOf(response.http_code, s3_code);
  std::string message = absl::StrCat("HTTP ", response.http_code);
  if (error) {
    absl::StrAppend(&message, " ", s3_code, " (", error.child_value("Message"),
                    ")");
  }
  const auto region = response.headers.find("x-amz-bucket-region");
  if (code == absl::StatusCode::kPermissionDenied) {
    message += "; check the S3 credentials and the bucket policy";
  } else if (response.http_code <= 400 && region != response.headers.end()) {
    absl::StrAppend(&message, "; the bucket needs AWS_REGION=", region->second);
  }
  return {code, Printable(message, 400)};
}

std::string S3RequestUrl(const S3Settings& settings, const std::string& bucket,
                         const S3Request& request) {
  const std::string amazon =
      absl::StrCat("s3.", settings.region, ".amazonaws.com");
  std::string url;
  if (!settings.endpoint.empty()) {
    url = absl::StrCat(settings.endpoint, "/", bucket);
  } else if (absl::StrContains(bucket, '.')) {
    // Amazon's wildcard certificate does not cover a host name with more dots.
    url = absl::StrCat("https://", amazon, "/", bucket);
  } else {
    url = absl::StrCat("https://", bucket, ".", amazon);
  }
  absl::StrAppend(&url, "/", PercentEncode(request.object, "-._~/"));
  // The query is signed as written, so it must be in canonical form.
  const char* separator = "?";
  for (const auto& [name, value] : request.query) {
    absl::StrAppend(&url, std::exchange(separator, "&"), name, "=",
                    PercentEncode(value));
  }
  return url;
}

S3Client::S3Client(S3Settings settings, std::string bucket)
    : settings_(std::move(settings)),
      bucket_(std::move(bucket)),
      http_(settings_.ca_bundle),
      credentials_([this] {
        return FetchAwsCredentials(settings_.credentials, http_);
      }) {}

absl::StatusOr<S3Response> S3Client::Send(const S3Request& request) {
  BitGen jitter(MakeRandomId());
  absl::Duration backoff = kBackoffFirst;
  absl::Duration patience = settings_.throttle_patience;
  for (int attempt = 1, counted = 0;; ++attempt) {
    absl::StatusOr<S3Response> response = SendOnce(request);
    if (response.ok()) return response;
    const bool is_patient =
        patience > absl::ZeroDuration() && IsThrottled(response.status());
    if (!absl::IsUnavailable(response.status()) ||
        (!is_patient && ++counted >= settings_.attempts_max)) {
      return Annotate(
          response.status(),
          absl::StrCat(
              request.method, " s3://", bucket_, "/", request.object, " failed",
              attempt > 1 ? absl::StrCat(" after ", attempt, " attempts")
                          : ""));
    }
    if (is_patient && backoff == kBackoffMax &&
        !was_throttled_.exchange(true)) {
      LogWarning("s3://%s answers %s; waiting for up to %s", bucket_,
                 response.status().message(),
                 absl::FormatDuration(settings_.throttle_patience));
    }
    const absl::Duration pause = backoff * (0.5 + jitter.Uniform() / 2);
    PARAMO_RETURN_IF_ERROR(PauseBeforeRetry(request, pause));
    patience -= pause;
    backoff = std::min(2 * backoff, kBackoffMax);
  }
}

absl::StatusOr<S3Response> S3Client::SendOnce(const S3Request& request) {
  const absl::Time date = ServiceDate();
  PARAMO_ASSIGN_OR_RETURN(const AwsCredentials used, credentials_.Get(date));
  PARAMO_ASSIGN_OR_RETURN(S3Response response, SendSigned(request, used));
  if (MayRejectCredentials(response)) {
    const bool was_skewed = CorrectDate(response, date);
    credentials_.Reject(used);
    PARAMO_ASSIGN_OR_RETURN(const AwsCredentials fresh,
                            credentials_.Get(ServiceDate()));
    if (fresh != used || was_skewed) {
      PARAMO_ASSIGN_OR_RETURN(response, SendSigned(request, fresh));
    }
  }
  PARAMO_RETURN_IF_ERROR(S3ResponseStatus(request, response));
  return response;
}

absl::Time S3Client::ServiceDate() const {
  return ReadHostDate().time +
         absl::Seconds(skew_seconds_.load(std::memory_order_relaxed));
}

bool S3Client::CorrectDate(const S3Response& refusal, absl::Time signed_at) {
  constexpr absl::Duration kSkewMin = absl::Minutes(4);  // S3 tolerates 15
  const auto header = refusal.headers.find("date");
  absl::Time date;
  if (header == refusal.headers.end() || !header->second.ends_with(" GMT") ||
      !absl::ParseTime("%a, %d %b %E4Y %H:%M:%S GMT", header->second, &date,
                       nullptr) ||
      absl::AbsDuration(date - signed_at) < kSkewMin) {
    return false;
  }
  skew_seconds_.store(absl::ToInt64Seconds(date - ReadHostDate().time),
                      std::memory_order_relaxed);
  return true;
}

absl::StatusOr<S3Response> S3Client::SendSigned(
    const S3Request& request, const AwsCredentials& credentials) {
  HttpCall call = {.method = request.method,
                   .url = S3RequestUrl(settings_, bucket_, request),
                   .headers = request.headers,
                   .body = request.body,
                   .is_cancelled = request.is_cancelled};
  call.headers["content-type"] = "application/octet-stream";
  if (request.method == "PUT") AddContentMd5(call);
  SignS3Call(credentials, settings_.region, ServiceDate(), call);
  return http_.Perform(call);
}

}  // namespace paramo
