#include "common/blob/http_client.h"

#include <curl/curl.h>
#include <unistd.h>

#include <utility>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/strings/str_split.h"
#include "common/clock/clock.h"

namespace paramo {
namespace {

constexpr long kConnectTimeoutSeconds = 5;

// What libcurl's callbacks share during one request.
struct Transfer {
  const HttpCall& call;
  HttpReply reply{};
  SteadyClock clock{};
  StallDetector stall{clock.Now()};
  char error[CURL_ERROR_SIZE] = "";
};

size_t OnBody(char* data, size_t /*one*/, size_t bytes, void* context) {
  Transfer& transfer = *static_cast<Transfer*>(context);
  std::string& body = transfer.reply.body;
  if (body.size() + bytes > transfer.call.reply_bytes_max) return 0;
  body.append(data, bytes);
  return bytes;
}

size_t OnHeader(char* data, size_t /*one*/, size_t bytes, void* context) {
  const std::pair<absl::string_view, absl::string_view> header =
      absl::StrSplit(absl::string_view(data, bytes), absl::MaxSplits(':', 1));
  static_cast<Transfer*>(context)->reply.headers.insert_or_assign(
      absl::AsciiStrToLower(header.first),
      std::string(absl::StripAsciiWhitespace(header.second)));
  return bytes;
}

bool IsCancelled(const HttpCall& call) {
  return call.is_cancelled && call.is_cancelled();
}

// libcurl calls this at least once a second. A nonzero result ends the request.
int OnProgress(void* context, curl_off_t /*download_total*/,
               curl_off_t downloaded, curl_off_t /*upload_total*/,
               curl_off_t uploaded) {
  Transfer& transfer = *static_cast<Transfer*>(context);
  return IsCancelled(transfer.call) ||
         transfer.stall.IsStalled(downloaded + uploaded, transfer.clock.Now());
}

auto MakeHeaderList(const HttpHeaders& headers) {
  curl_slist* list = nullptr;
  for (const auto& [name, value] : headers) {
    list = curl_slist_append(list, absl::StrCat(name, ": ", value).c_str());
  }
  return std::unique_ptr<curl_slist, void (*)(curl_slist*)>(
      list, curl_slist_free_all);
}

void Configure(CURL* curl, Transfer& transfer) {
  const HttpCall& call = transfer.call;
  curl_easy_setopt(curl, CURLOPT_NOSIGNAL, 1L);
  curl_easy_setopt(curl, CURLOPT_CONNECTTIMEOUT, kConnectTimeoutSeconds);
  curl_easy_setopt(curl, CURLOPT_BUFFERSIZE, 256L << 10);
  curl_easy_setopt(curl, CURLOPT_URL, call.url.c_str());
  if (!call.use_proxy) curl_easy_setopt(curl, CURLOPT_PROXY, "");
  curl_easy_setopt(curl, CURLOPT_CUSTOMREQUEST, call.method.c_str());
  if (call.method == "HEAD") curl_easy_setopt(curl, CURLOPT_NOBODY, 1L);
  if (call.method == "PUT" || call.method == "POST") {
    curl_easy_setopt(curl, CURLOPT_POSTFIELDSIZE_LARGE,
                     static_cast<curl_off_t>(call.body.size()));
    curl_easy_setopt(curl, CURLOPT_POSTFIELDS,
                     call.body.empty() ? "" : call.body.data());
  }
  curl_easy_setopt(curl, CURLOPT_ERRORBUFFER, transfer.error);
  curl_easy_setopt(curl, CURLOPT_WRITEFUNCTION, OnBody);
  curl_easy_setopt(curl, CURLOPT_WRITEDATA, &transfer);
  curl_easy_setopt(curl, CURLOPT_HEADERFUNCTION, OnHeader);
  curl_easy_setopt(curl, CURLOPT_HEADERDATA, &transfer);
  curl_easy_setopt(curl, CURLOPT_NOPROGRESS, 0L);
  curl_easy_setopt(curl, CURLOPT_XFERINFOFUNCTION, OnProgress);
  curl_easy_setopt(curl, CURLOPT_XFERINFODATA, &transfer);
}

absl::Status TransferStatus(CURLcode result, const Transfer& transfer) {
  const char* error =
      *transfer.error ? transfer.error : curl_easy_strerror(result);
  if (result == CURLE_PEER_FAILED_VERIFICATION ||
      result == CURLE_SSL_CACERT_BADFILE) {
    return absl::FailedPreconditionError(absl::StrCat(
        error, "; set AWS_CA_BUNDLE to the certificate of the endpoint's CA"));
  }
  // A server that rejects an upload may close the connection while we send.
  if (result == CURLE_OK || transfer.reply.http_code >= 400) {
    return absl::OkStatus();
  }
  if (result == CURLE_ABORTED_BY_CALLBACK) {
    if (IsCancelled(transfer.call)) return absl::CancelledError("interrupted");
    return absl::UnavailableError(
        absl::StrCat("no data was sent or received for ",
                     absl::FormatDuration(StallDetector::kTimeout)));
  }
  if (result == CURLE_WRITE_ERROR) {
    return absl::UnavailableError(absl::StrCat(
        "the response exceeds ", transfer.call.reply_bytes_max, " bytes"));
  }
  return absl::UnavailableError(error);
}

// The libcurl of the portable wheel cannot know where this system keeps its
// certificates. A default that exists is left in place.
void UseSystemCertificates(CURL* curl) {
  const char* built_in = curl_version_info(CURLVERSION_NOW)->cainfo;
  if (built_in == nullptr || access(built_in, R_OK) == 0) return;
  for (const char* path : {"/etc/ssl/certs/ca-certificates.crt",  // Debian
                           "/etc/pki/tls/certs/ca-bundle.crt",    // Red Hat
                           "/etc/ssl/ca-bundle.pem",              // SUSE
                           "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
                           "/etc/ssl/cert.pem"}) {
    curl_easy_setopt(curl, CURLOPT_CAINFO, path);
    if (access(path, R_OK) == 0) return;
  }
}

}  // namespace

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

bool StallDetector::IsStalled(int64_t bytes, absl::Duration now) {
  if (std::exchange(bytes_, bytes) != bytes) moved_at_ = now;
  return now - moved_at_ >= kTimeout;
}

HttpClient::HttpClient(std::string ca_bundle)
    : ca_bundle_(std::move(ca_bundle)) {}

absl::StatusOr<HttpReply> HttpClient::Perform(const HttpCall& call) {
  Handle handle = TakeHandle();
  CURL* curl = handle.get();
  if (curl == nullptr) return absl::InternalError("cannot initialize libcurl");
  Transfer transfer{call};
  const auto headers = MakeHeaderList(call.headers);
  Configure(curl, transfer);
  curl_easy_setopt(curl, CURLOPT_HTTPHEADER, headers.get());
  if (ca_bundle_.empty()) {
    UseSystemCertificates(curl);
  } else {
    curl_easy_setopt(curl, CURLOPT_CAINFO, ca_bundle_.c_str());
  }
  const CURLcode result = curl_easy_perform(curl);
  long http_code = 0;
  curl_easy_getinfo(curl, CURLINFO_RESPONSE_CODE, &http_code);
  transfer.reply.http_code = http_code;
  curl_easy_reset(curl);
  {
    MutexLock lock(mu_);
    idle_.push_back(std::move(handle));
  }
  absl::Status status = TransferStatus(result, transfer);
  if (!status.ok()) return status;
  return std::move(transfer.reply);
}

HttpClient::Handle HttpClient::TakeHandle() {
  MutexLock lock(mu_);
  if (idle_.empty()) return {curl_easy_init(), curl_easy_cleanup};
  Handle handle = std::move(idle_.back());
  idle_.pop_back();
  return handle;
}

}  // namespace paramo
