#include "common/blob/s3_settings.h"

#include <arpa/inet.h>

#include <cstdlib>
#include <filesystem>
#include <initializer_list>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "absl/strings/strip.h"
#include "common/base/status.h"
#include "common/config/file.h"
#include "common/config/value.h"

namespace paramo {
namespace {

using Section = std::map<std::string, std::string>;
using Variable = absl::FunctionRef<std::string(const char*)>;

constexpr size_t kFileBytesMax = 4 << 20;
constexpr char kRelativeUri[] = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
constexpr char kFullUri[] = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
constexpr char kEcsAgent[] = "169.254.170.2";
constexpr char kEksAgent[] = "169.254.170.23";
constexpr char kEksAgentV6[] = "[fd00:ec2::23]";

// Trims the value: secrets that were copied from files often end in a newline.
std::string FirstSet(std::initializer_list<std::string> values) {
  for (const std::string& value : values) {
    if (!value.empty()) return std::string(absl::StripAsciiWhitespace(value));
  }
  return "";
}

absl::StatusOr<std::string> ReadAwsFile(Variable variable,
                                        const char* path_variable,
                                        const char* name) {
  const std::string path = variable(path_variable);
  const std::string file =
      FirstSet({path, absl::StrCat(variable("HOME"), "/.aws/", name)});
  // Naming /dev/null is the usual way to turn a file off.
  std::error_code ignored;
  if (std::filesystem::is_character_file(file, ignored)) return "";
  auto text = ReadFileUpTo(file, kFileBytesMax);
  // A service account may have no readable home directory.
  if (!text.ok() && (path.empty() || absl::IsNotFound(text.status()))) {
    return "";
  }
  return text;
}

// The selected profile, and the `services` section that it names.
struct Profile {
  std::string name;
  Section keys;
  Section services;
};

absl::StatusOr<Profile> LoadProfile(Variable variable) {
  const std::string name = FirstSet(
      {variable("AWS_PROFILE"), variable("AWS_DEFAULT_PROFILE"), "default"});
  PARAMO_ASSIGN_OR_RETURN(
      const std::string credentials,
      ReadAwsFile(variable, "AWS_SHARED_CREDENTIALS_FILE", "credentials"));
  PARAMO_ASSIGN_OR_RETURN(const std::string config,
                          ReadAwsFile(variable, "AWS_CONFIG_FILE", "config"));
  Section keys = ParseAwsSection(credentials, name);
  keys.merge(ParseAwsSection(config, "profile " + name));
  keys.merge(ParseAwsSection(config, name));
  return Profile{name, keys,
                 ParseAwsSection(config, "services " + keys["services"])};
}

// Returns the URL that is configured for `service`, such as "S3", or "".
absl::StatusOr<std::string> ChooseEndpoint(Variable variable, Profile& profile,
                                           const std::string& service) {
  const std::string name = "AWS_ENDPOINT_URL_" + service;
  const std::string key = absl::AsciiStrToLower(service) + ".endpoint_url";
  std::string url = FirstSet(
      {variable(name.c_str()), variable("AWS_ENDPOINT_URL"),
       profile.services[key], profile.keys[key], profile.keys["endpoint_url"]});
  if (url.ends_with('/')) url.pop_back();
  absl::string_view host = url;
  if (!host.empty() &&
      (!(absl::ConsumePrefix(&host, "http://") ||
         absl::ConsumePrefix(&host, "https://")) ||
       host.find_first_of("@?# ") != host.npos || !CheckText(host).ok())) {
    return absl::InvalidArgumentError(
        absl::StrCat("the ", service, " endpoint (AWS_ENDPOINT_URL or ", name,
                     ") must be http://HOST[:PORT] or https://HOST[:PORT]"));
  }
  return url;
}

absl::StatusOr<WebIdentity> LoadWebIdentity(Variable variable, Profile& profile,
                                            const std::string& region,
                                            const std::string& token_file) {
  PARAMO_ASSIGN_OR_RETURN(const std::string url,
                          ChooseEndpoint(variable, profile, "STS"));
  WebIdentity identity = {
      .url = FirstSet(
          {url, absl::StrCat("https://sts.", region, ".amazonaws.com")}),
      .role_arn =
          FirstSet({variable("AWS_ROLE_ARN"), profile.keys["role_arn"]}),
      .session_name = FirstSet({variable("AWS_ROLE_SESSION_NAME"),
                                profile.keys["role_session_name"], "paramo"}),
      .token_file = token_file};
  if (identity.role_arn.empty()) {
    return absl::FailedPreconditionError(
        "AWS_WEB_IDENTITY_TOKEN_FILE is set without AWS_ROLE_ARN");
  }
  return identity;
}

// Whether `url` has TLS or stays on this host, as the AWS SDKs require of it.
bool IsSafeContainerUrl(absl::string_view url) {
  if (absl::StartsWith(url, "https://")) return true;
  if (!absl::ConsumePrefix(&url, "http://")) return false;
  url = url.substr(0, url.find('/'));
  // Anything but a port after the host, such as "@other", changes the host.
  const size_t colon = url.find_last_not_of("0123456789");
  const std::string host(
      colon != url.npos && url[colon] == ':' ? url.substr(0, colon) : url);
  in_addr address{};
  if (::inet_pton(AF_INET, host.c_str(), &address) == 1 &&
      host.starts_with("127.")) {
    return true;
  }
  return host == "localhost" || host == "[::1]" || host == kEcsAgent ||
         host == kEksAgent || host == kEksAgentV6;
}

absl::StatusOr<ContainerEndpoint> LoadContainerEndpoint(Variable variable) {
  const std::string path = FirstSet({variable(kRelativeUri)});
  if (!path.empty() && !path.starts_with('/')) {
    return absl::InvalidArgumentError(
        absl::StrCat(kRelativeUri, " must start with a slash"));
  }
  ContainerEndpoint endpoint = {
      .url = path.empty() ? FirstSet({variable(kFullUri)})
                          : absl::StrCat("http://", kEcsAgent, path),
      .token = FirstSet({variable("AWS_CONTAINER_AUTHORIZATION_TOKEN")}),
      .token_file =
          FirstSet({variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")})};
  if (!IsSafeContainerUrl(endpoint.url)) {
    return absl::InvalidArgumentError(absl::StrCat(
        kFullUri,
        " must be an https URL, or an http URL of a loopback address or of "
        "the ECS or EKS agent"));
  }
  if (!CheckText(endpoint.token).ok()) {
    return absl::InvalidArgumentError(
        "AWS_CONTAINER_AUTHORIZATION_TOKEN contains a control character");
  }
  return endpoint;
}

absl::Status NoCredentials(Profile& profile) {
  std::string message = absl::StrCat(
      "no S3 credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, add "
      "the profile `",
      profile.name,
      "` to ~/.aws/credentials, or provide web identity or container "
      "credentials, for the coordinator, the servers and the client");
  for (const char* key : {"credential_process", "credential_source",
                          "source_profile", "sso_session", "sso_start_url"}) {
    if (profile.keys[key].empty()) continue;
    absl::StrAppend(&message, "; the profile's ", key, " is not supported");
  }
  return absl::FailedPreconditionError(message);
}

// The AWS SDKs prefer web identity to keys in files. Keys come first here, so
// that a deployment that uses them keeps its identity in a pod that has a role.
absl::StatusOr<AwsCredentialSource> ChooseCredentials(
    Variable variable, Profile& profile, const std::string& region) {
  // The three parts of a credential always come from the same source.
  const bool in_variables = !variable("AWS_ACCESS_KEY_ID").empty();
  const auto part = [&](const char* key) {
    return FirstSet({in_variables ? variable(key)
                                  : profile.keys[absl::AsciiStrToLower(key)]});
  };
  AwsCredentials keys = {part("AWS_ACCESS_KEY_ID"),
                         part("AWS_SECRET_ACCESS_KEY"),
                         part("AWS_SESSION_TOKEN")};
  if (!keys.access_key.empty()) {
    if (keys.secret_key.empty()) return NoCredentials(profile);
    if (CheckText(keys.access_key + keys.session_token).ok()) return keys;
    return absl::InvalidArgumentError(
        "the S3 credentials contain a control character");
  }
  const std::string token_file =
      FirstSet({variable("AWS_WEB_IDENTITY_TOKEN_FILE"),
                profile.keys["web_identity_token_file"]});
  if (!token_file.empty()) {
    return LoadWebIdentity(variable, profile, region, token_file);
  }
  if (!FirstSet({variable(kRelativeUri), variable(kFullUri)}).empty()) {
    return LoadContainerEndpoint(variable);
  }
  return NoCredentials(profile);
}

}  // namespace

std::string ProcessVariable(const char* name) {
  const char* value = std::getenv(name);
  return value == nullptr ? "" : value;
}

Section ParseAwsSection(absl::string_view text, absl::string_view section) {
  absl::ConsumePrefix(&text, "\xef\xbb\xbf");  // byte order mark
  Section values;
  bool selected = false;
  std::string parent;
  size_t parent_indent = 0;
  for (absl::string_view raw : absl::StrSplit(text, '\n')) {
    absl::string_view line = absl::StripAsciiWhitespace(raw);
    if (line.empty() || line[0] == '#' || line[0] == ';') continue;
    if (absl::ConsumePrefix(&line, "[")) {
      std::string name(line.substr(0, line.find(']')));
      absl::RemoveExtraAsciiWhitespace(&name);
      selected = name == section;
      parent.clear();
    } else if (selected) {
      std::pair<std::string, std::string> pair =
          absl::StrSplit(line, absl::MaxSplits(absl::ByAnyChar("=:"), 1));
      const std::string key =
          absl::AsciiStrToLower(absl::StripAsciiWhitespace(pair.first));
      absl::StripAsciiWhitespace(&pair.second);
      const size_t indent = line.data() - raw.data();
      if (indent <= parent_indent) parent.clear();
      if (pair.second.empty() && parent.empty()) {
        parent = key + ".";
        parent_indent = indent;
      } else {
        values[parent + key] = pair.second;
      }
    }
  }
  return values;
}

absl::StatusOr<S3Settings> LoadS3Settings(Variable variable) {
  PARAMO_ASSIGN_OR_RETURN(Profile profile, LoadProfile(variable));
  S3Settings settings;
  PARAMO_ASSIGN_OR_RETURN(settings.endpoint,
                          ChooseEndpoint(variable, profile, "S3"));
  settings.region =
      FirstSet({variable("AWS_REGION"), variable("AWS_DEFAULT_REGION"),
                profile.keys["region"], settings.region});
  for (char c : settings.region) {
    if (!absl::ascii_isalnum(c) && c != '-' && c != '_') {
      return absl::InvalidArgumentError(
          "the S3 region (AWS_REGION) must be a name such as us-east-1");
    }
  }
  PARAMO_ASSIGN_OR_RETURN(
      settings.credentials,
      ChooseCredentials(variable, profile, settings.region));
  settings.ca_bundle =
      FirstSet({variable("AWS_CA_BUNDLE"), profile.keys["ca_bundle"]});
  const auto attempts = ParseInt(
      FirstSet({variable("AWS_MAX_ATTEMPTS"), profile.keys["max_attempts"],
                absl::StrCat(settings.attempts_max)}),
      {1, 1000});
  PARAMO_RETURN_IF_ERROR(Annotate(attempts.status(), "AWS_MAX_ATTEMPTS"));
  settings.attempts_max = static_cast<int>(*attempts);
  return settings;
}

}  // namespace paramo
