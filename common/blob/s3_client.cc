#include "common/blob/s3_client.h"

#include <curl/curl.h>
#include <openssl/sha.h>

#include <algorithm>
#include <pugixml.hpp>

#include "absl/strings/ascii.h"
#include "absl/strings/escaping.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/strings/str_split.h"
#include "absl/time/clock.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"

namespace paramo {
namespace {

constexpr long kConnectTimeoutSeconds = 5;
constexpr long kStallTimeoutSeconds = 20;
constexpr absl::Duration kBackoffFirst = absl::Milliseconds(200);
constexpr absl::Duration kBackoffMax = absl::Seconds(10);
constexpr size_t kResponseBytesMax = size_t{512} << 20;

std::string PercentEncode(absl::string_view text, absl::string_view keep) {
  std::string encoded;
  for (char c : text) {
    if (absl::ascii_isalnum(c) || absl::StrContains(keep, c)) {
      encoded.push_back(c);
    } else {
      absl::StrAppendFormat(&encoded, "%%%02X", static_cast<uint8_t>(c));
    }
  }
  return encoded;
}

std::string Sha256Hex(absl::string_view bytes) {
  std::string digest(SHA256_DIGEST_LENGTH, '\0');
  ::SHA256(reinterpret_cast<const uint8_t*>(bytes.data()), bytes.size(),
           reinterpret_cast<uint8_t*>(digest.data()));
  return absl::BytesToHexString(digest);
}

size_t OnBody(char* data, size_t /*one*/, size_t bytes, void* response) {
  std::string& body = static_cast<S3Response*>(response)->body;
  if (body.size() + bytes > kResponseBytesMax) return 0;
  body.append(data, bytes);
  return bytes;
}

size_t OnHeader(char* data, size_t /*one*/, size_t bytes, void* response) {
  const std::pair<absl::string_view, absl::string_view> header =
      absl::StrSplit(absl::string_view(data, bytes), absl::MaxSplits(':', 1));
  static_cast<S3Response*>(response)->headers.insert_or_assign(
      absl::AsciiStrToLower(header.first),
      std::string(absl::StripAsciiWhitespace(header.second)));
  return bytes;
}

auto MakeHeaders(const S3Settings& settings, const S3Request& request) {
  std::vector<std::string> lines = request.headers;
  lines.emplace_back("content-type: application/octet-stream");
  lines.push_back("x-amz-content-sha256: " + Sha256Hex(request.body));
  if (!settings.session_token.empty()) {
    lines.push_back("x-amz-security-token: " + settings.session_token);
  }
  curl_slist* list = nullptr;
  for (const std::string& line : lines) {
    list = curl_slist_append(list, line.c_str());
  }
  return std::unique_ptr<curl_slist, void (*)(curl_slist*)>(
      list, curl_slist_free_all);
}

void Configure(CURL* curl, const S3Settings& settings,
               const S3Request& request) {
  curl_easy_setopt(curl, CURLOPT_NOSIGNAL, 1L);
  curl_easy_setopt(curl, CURLOPT_CONNECTTIMEOUT, kConnectTimeoutSeconds);
  curl_easy_setopt(curl, CURLOPT_LOW_SPEED_LIMIT, 1L);
  curl_easy_setopt(curl, CURLOPT_LOW_SPEED_TIME, kStallTimeoutSeconds);
  curl_easy_setopt(curl, CURLOPT_BUFFERSIZE, 256L << 10);
  curl_easy_setopt(curl, CURLOPT_AWS_SIGV4,
                   absl::StrCat("aws:amz:", settings.region, ":s3").c_str());
  curl_easy_setopt(curl, CURLOPT_USERNAME, settings.access_key.c_str());
  curl_easy_setopt(curl, CURLOPT_PASSWORD, settings.secret_key.c_str());
  if (!settings.ca_bundle.empty()) {
    curl_easy_setopt(curl, CURLOPT_CAINFO, settings.ca_bundle.c_str());
  }
  curl_easy_setopt(curl, CURLOPT_CUSTOMREQUEST, request.method.c_str());
  if (request.method == "HEAD") curl_easy_setopt(curl, CURLOPT_NOBODY, 1L);
  if (request.method == "PUT" || request.method == "POST") {
    curl_easy_setopt(curl, CURLOPT_POSTFIELDSIZE_LARGE,
                     static_cast<curl_off_t>(request.body.size()));
    curl_easy_setopt(curl, CURLOPT_POSTFIELDS,
                     request.body.empty() ? "" : request.body.data());
  }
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

  const absl::StatusCode code =
      CodeOf(response.http_code, error.child_value("Code"));
  std::string message = absl::StrCat("HTTP ", response.http_code);
  if (error) {
    absl::StrAppend(&message, " ", error.child_value("Code"), " (",
                    error.child_value("Message"), ")");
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
  // libcurl 7 signs the query as written, so it must be in canonical form.
  const char* separator = "?";
  for (const auto& [name, value] : request.query) {
    absl::StrAppend(&url, std::exchange(separator, "&"), name, "=",
                    PercentEncode(value, "-._~"));
  }
  return url;
}

S3Client::S3Client(S3Settings settings, std::string bucket)
    : settings_(std::move(settings)), bucket_(std::move(bucket)) {}

absl::StatusOr<S3Response> S3Client::Send(const S3Request& request) {
  BitGen jitter(MakeRandomId());
  absl::Duration backoff = kBackoffFirst;
  for (int attempt = 1;; ++attempt) {
    absl::StatusOr<S3Response> response = SendOnce(request);
    if (response.ok()) return response;
    if (!absl::IsUnavailable(response.status()) ||
        attempt >= settings_.attempts_max) {
      return Annotate(
          response.status(),
          absl::StrCat(
              request.method, " s3://", bucket_, "/", request.object, " failed",
              attempt > 1 ? absl::StrCat(" after ", attempt, " attempts")
                          : ""));
    }
    absl::SleepFor(backoff * (0.5 + jitter.Uniform() / 2));
    backoff = std::min(2 * backoff, kBackoffMax);
  }
}

absl::StatusOr<S3Response> S3Client::SendOnce(const S3Request& request) {
  Handle handle = TakeHandle();
  CURL* curl = handle.get();
  if (curl == nullptr) return absl::InternalError("cannot initialize libcurl");
  S3Response response;
  char error[CURL_ERROR_SIZE] = "";
  const auto headers = MakeHeaders(settings_, request);
  Configure(curl, settings_, request);
  curl_easy_setopt(curl, CURLOPT_URL,
                   S3RequestUrl(settings_, bucket_, request).c_str());
  curl_easy_setopt(curl, CURLOPT_HTTPHEADER, headers.get());
  curl_easy_setopt(curl, CURLOPT_ERRORBUFFER, error);
  curl_easy_setopt(curl, CURLOPT_WRITEFUNCTION, OnBody);
  curl_easy_setopt(curl, CURLOPT_WRITEDATA, &response);
  curl_easy_setopt(curl, CURLOPT_HEADERFUNCTION, OnHeader);
  curl_easy_setopt(curl, CURLOPT_HEADERDATA, &response);
  const CURLcode result = curl_easy_perform(curl);
  long http_code = 0;
  curl_easy_getinfo(curl, CURLINFO_RESPONSE_CODE, &http_code);
  response.http_code = http_code;
  curl_easy_reset(curl);
  {
    MutexLock lock(mu_);
    idle_.push_back(std::move(handle));
  }

  if (result == CURLE_PEER_FAILED_VERIFICATION ||
      result == CURLE_SSL_CACERT_BADFILE) {
    return absl::FailedPreconditionError(absl::StrCat(
        error, "; set AWS_CA_BUNDLE to the certificate of the endpoint's CA"));
  }
  // A server that rejects an upload may close the connection while we send.
  if (result != CURLE_OK && http_code < 400) {
    return absl::UnavailableError(*error ? error : curl_easy_strerror(result));
  }
  PARAMO_RETURN_IF_ERROR(S3ResponseStatus(request, response));
  return response;
}

S3Client::Handle S3Client::TakeHandle() {
  MutexLock lock(mu_);
  if (idle_.empty()) return {curl_easy_init(), curl_easy_cleanup};
  Handle handle = std::move(idle_.back());
  idle_.pop_back();
  return handle;
}

}  // namespace paramo
