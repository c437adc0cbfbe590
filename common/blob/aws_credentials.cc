#include "common/blob/aws_credentials.h"

#include <nlohmann/json.hpp>
#include <pugixml.hpp>

#include "absl/functional/function_ref.h"
#include "absl/strings/ascii.h"
#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/config/file.h"
#include "common/config/value.h"

namespace paramo {
namespace {

// STS accepts tokens of up to 20,000 bytes, and replies with a few kilobytes.
constexpr size_t kCredentialBytesMax = 64 << 10;

// Never NOT_FOUND, which a store's caller would take for a missing blob.
absl::Status ServiceError(int64_t http_code, absl::string_view name,
                          absl::string_view text) {
  absl::StatusCode code = absl::StatusCode::kFailedPrecondition;
  if (http_code >= 500 || http_code == 408 || http_code == 429 ||
      name == "Throttling" || name == "IDPCommunicationError") {
    code = absl::StatusCode::kUnavailable;
  } else if (http_code == 400 || http_code == 401 || http_code == 403) {
    code = absl::StatusCode::kPermissionDenied;
  }
  std::string message = absl::StrCat("HTTP ", http_code);
  if (!name.empty()) absl::StrAppend(&message, " ", name);
  if (!text.empty()) absl::StrAppend(&message, " (", text, ")");
  return {code, Printable(message, 400)};
}

absl::StatusOr<AwsCredentials> CredentialsFromFields(
    absl::FunctionRef<std::string(const char*)> field, const char* token_name) {
  AwsCredentials credentials = {field("AccessKeyId"), field("SecretAccessKey"),
                                field(token_name)};
  if (credentials.access_key.empty() || credentials.secret_key.empty()) {
    return absl::FailedPreconditionError(
        "the response lacks AccessKeyId or SecretAccessKey");
  }
  if (!CheckText(credentials.access_key + credentials.session_token).ok()) {
    return absl::FailedPreconditionError(
        "the credentials in the response contain a control character");
  }
  const std::string expiration = field("Expiration");
  if (!expiration.empty() && !absl::ParseTime(absl::RFC3339_full, expiration,
                                              &credentials.expiry, nullptr)) {
    return absl::FailedPreconditionError(
        "the Expiration in the response is not an RFC 3339 time");
  }
  return credentials;
}

absl::StatusOr<std::string> ReadTokenFile(const std::string& path) {
  absl::StatusOr<std::string> token = ReadFileUpTo(path, kCredentialBytesMax);
  if (!token.ok()) {
    return absl::FailedPreconditionError(token.status().message());
  }
  absl::StripAsciiWhitespace(&*token);
  if (token->empty() || !CheckText(*token).ok()) {
    return absl::FailedPreconditionError(absl::StrCat(
        "the token file ", Printable(path), " must hold one line of text"));
  }
  return token;
}

absl::StatusOr<AwsCredentials> AssumeRole(const WebIdentity& identity,
                                          HttpClient& http) {
  PARAMO_ASSIGN_OR_RETURN(const std::string token,
                          ReadTokenFile(identity.token_file));
  const std::string form = absl::StrCat(
      "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn=",
      PercentEncode(identity.role_arn),
      "&RoleSessionName=", PercentEncode(identity.session_name),
      "&WebIdentityToken=", PercentEncode(token));
  const HttpCall call = {
      .method = "POST",
      .url = identity.url + "/",
      .headers = {{"content-type", "application/x-www-form-urlencoded"}},
      .body = form,
      .reply_bytes_max = kCredentialBytesMax};
  PARAMO_ASSIGN_OR_RETURN(const HttpReply reply, http.Perform(call));
  return ParseStsReply(reply);
}

absl::StatusOr<AwsCredentials> AskAgent(const ContainerEndpoint& endpoint,
                                        HttpClient& http) {
  // A proxy cannot reach an agent on this host, and would see its token.
  HttpCall call = {.method = "GET",
                   .url = endpoint.url,
                   .reply_bytes_max = kCredentialBytesMax,
                   .use_proxy = endpoint.url.starts_with("https://")};
  std::string token = endpoint.token;
  if (!endpoint.token_file.empty()) {
    PARAMO_ASSIGN_OR_RETURN(token, ReadTokenFile(endpoint.token_file));
  }
  if (!token.empty()) call.headers["authorization"] = token;
  PARAMO_ASSIGN_OR_RETURN(const HttpReply reply, http.Perform(call));
  return ParseContainerReply(reply);
}

}  // namespace

absl::StatusOr<AwsCredentials> FetchAwsCredentials(
    const AwsCredentialSource& source, HttpClient& http) {
  if (const auto* identity = std::get_if<WebIdentity>(&source)) {
    absl::StatusOr<AwsCredentials> issued = AssumeRole(*identity, http);
    if (issued.ok()) return issued;
    return Annotate(
        issued.status(),
        absl::StrCat("cannot assume the role ", Printable(identity->role_arn),
                     " by web identity at ", Printable(identity->url)));
  }
  if (const auto* endpoint = std::get_if<ContainerEndpoint>(&source)) {
    absl::StatusOr<AwsCredentials> issued = AskAgent(*endpoint, http);
    if (issued.ok()) return issued;
    // The URL is left out because its path is a secret on ECS.
    return Annotate(issued.status(),
                    "cannot get container credentials "
                    "(AWS_CONTAINER_CREDENTIALS_*_URI)");
  }
  return std::get<AwsCredentials>(source);
}

absl::StatusOr<AwsCredentials> ParseStsReply(const HttpReply& reply) {
  pugi::xml_document document;
  if (!document.load_buffer(reply.body.data(), reply.body.size())) {
    document.reset();  // a truncated document may hold a part of a key
  }
  const pugi::xml_node root = document.document_element();
  if (reply.http_code != 200) {
    const pugi::xml_node error = root.child("Error");
    return ServiceError(reply.http_code, error.child_value("Code"),
                        error.child_value("Message"));
  }
  const pugi::xml_node fields =
      root.child("AssumeRoleWithWebIdentityResult").child("Credentials");
  return CredentialsFromFields(
      [&](const char* name) {
        return std::string(
            absl::StripAsciiWhitespace(fields.child_value(name)));
      },
      "SessionToken");
}

absl::StatusOr<AwsCredentials> ParseContainerReply(const HttpReply& reply) {
  const auto json = nlohmann::json::parse(reply.body, /*cb=*/nullptr,
                                          /*allow_exceptions=*/false);
  const auto field = [&](const char* name) {
    const auto found = json.find(name);
    return found != json.end() && found->is_string() ? found->get<std::string>()
                                                     : std::string();
  };
  if (reply.http_code == 200) return CredentialsFromFields(field, "Token");
  // The agent of ECS explains an error in JSON, and that of EKS in plain text.
  return ServiceError(
      reply.http_code, field("code"),
      json.is_object() ? field("message")
                       : std::string(absl::StripAsciiWhitespace(reply.body)));
}

}  // namespace paramo
