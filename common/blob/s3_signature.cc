#include "common/blob/s3_signature.h"

#include <openssl/hmac.h>
#include <openssl/sha.h>

#include <utility>

#include "absl/strings/ascii.h"
#include "absl/strings/escaping.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "absl/strings/strip.h"

namespace paramo {
namespace {

struct UrlParts {
  absl::string_view host;  // with the port, unless it is the scheme's default
  absl::string_view path;
  absl::string_view query;
};

UrlParts SplitUrl(absl::string_view url) {
  const bool plain = absl::ConsumePrefix(&url, "http://");
  if (!plain) absl::ConsumePrefix(&url, "https://");
  const absl::string_view host = url.substr(0, url.find('/'));
  const std::pair<absl::string_view, absl::string_view> target =
      absl::StrSplit(url.substr(host.size()), absl::MaxSplits('?', 1));
  return {absl::StripSuffix(host, plain ? ":80" : ":443"), target.first,
          target.second};
}

std::string Sha256Hex(absl::string_view bytes) {
  std::string digest(SHA256_DIGEST_LENGTH, '\0');
  ::SHA256(reinterpret_cast<const uint8_t*>(bytes.data()), bytes.size(),
           reinterpret_cast<uint8_t*>(digest.data()));
  return absl::BytesToHexString(digest);
}

std::string HmacSha256(absl::string_view key, absl::string_view text) {
  std::string digest(SHA256_DIGEST_LENGTH, '\0');
  ::HMAC(EVP_sha256(), key.data(), static_cast<int>(key.size()),
         reinterpret_cast<const uint8_t*>(text.data()), text.size(),
         reinterpret_cast<uint8_t*>(digest.data()), nullptr);
  return digest;
}

}  // namespace

void SignS3Call(const AwsCredentials& credentials, const std::string& region,
                absl::Time now, HttpCall& call) {
  const UrlParts url = SplitUrl(call.url);
  const std::string time =
      absl::FormatTime("%Y%m%dT%H%M%SZ", now, absl::UTCTimeZone());
  const std::string body_hash = Sha256Hex(call.body);
  call.headers["host"] = std::string(url.host);
  call.headers["x-amz-content-sha256"] = body_hash;
  call.headers["x-amz-date"] = time;
  if (!credentials.session_token.empty()) {
    call.headers["x-amz-security-token"] = credentials.session_token;
  }

  std::string lines;
  std::string names;
  for (auto& [name, value] : call.headers) {
    absl::RemoveExtraAsciiWhitespace(&value);
    absl::StrAppend(&lines, name, ":", value, "\n");
    absl::StrAppend(&names, names.empty() ? "" : ";", name);
  }
  const std::string canonical =
      absl::StrCat(call.method, "\n", url.path, "\n", url.query, "\n", lines,
                   "\n", names, "\n", body_hash);
  const std::string scope =
      absl::StrCat(time.substr(0, 8), "/", region, "/s3/aws4_request");
  std::string key = "AWS4" + credentials.secret_key;
  for (const absl::string_view part : absl::StrSplit(scope, '/')) {
    key = HmacSha256(key, part);
  }
  const std::string signature =
      HmacSha256(key, absl::StrCat("AWS4-HMAC-SHA256\n", time, "\n", scope,
                                   "\n", Sha256Hex(canonical)));
  call.headers["authorization"] =
      absl::StrCat("AWS4-HMAC-SHA256 Credential=", credentials.access_key, "/",
                   scope, ", SignedHeaders=", names,
                   ", Signature=", absl::BytesToHexString(signature));
}

}  // namespace paramo
