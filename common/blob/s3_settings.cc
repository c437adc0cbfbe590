#include "common/blob/s3_settings.h"

#include <cstdlib>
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
  auto text = ReadFileUpTo(
      FirstSet({path, absl::StrCat(variable("HOME"), "/.aws/", name)}),
      kFileBytesMax);
  // A service account may have no readable home directory.
  if (!text.ok() && (path.empty() || absl::IsNotFound(text.status()))) {
    return "";
  }
  return text;
}

absl::Status CheckSettings(const S3Settings& settings) {
  absl::string_view host = settings.endpoint;
  if (!host.empty() && (!(absl::ConsumePrefix(&host, "http://") ||
                          absl::ConsumePrefix(&host, "https://")) ||
                        host.find_first_of("@?# ") != host.npos)) {
    return absl::InvalidArgumentError(
        "the S3 endpoint (AWS_ENDPOINT_URL) must be http://HOST[:PORT] or "
        "https://HOST[:PORT]");
  }
  for (char c : settings.region) {
    if (!absl::ascii_isalnum(c) && c != '-' && c != '_') {
      return absl::InvalidArgumentError(
          "the S3 region (AWS_REGION) must be a name such as us-east-1");
    }
  }
  if (!CheckText(settings.access_key + settings.session_token).ok()) {
    return absl::InvalidArgumentError(
        "the S3 credentials contain a control character");
  }
  return absl::OkStatus();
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
  const std::string name = FirstSet(
      {variable("AWS_PROFILE"), variable("AWS_DEFAULT_PROFILE"), "default"});
  PARAMO_ASSIGN_OR_RETURN(
      const std::string credentials,
      ReadAwsFile(variable, "AWS_SHARED_CREDENTIALS_FILE", "credentials"));
  PARAMO_ASSIGN_OR_RETURN(const std::string config,
                          ReadAwsFile(variable, "AWS_CONFIG_FILE", "config"));
  Section profile = ParseAwsSection(credentials, name);
  profile.merge(ParseAwsSection(config, "profile " + name));
  profile.merge(ParseAwsSection(config, name));
  Section services = ParseAwsSection(config, "services " + profile["services"]);

  S3Settings settings;
  // The three parts of a credential always come from the same source.
  const bool in_variables = !variable("AWS_ACCESS_KEY_ID").empty();
  const auto credential = [&](const char* key) {
    return FirstSet(
        {in_variables ? variable(key) : profile[absl::AsciiStrToLower(key)]});
  };
  settings.access_key = credential("AWS_ACCESS_KEY_ID");
  settings.secret_key = credential("AWS_SECRET_ACCESS_KEY");
  settings.session_token = credential("AWS_SESSION_TOKEN");
  if (settings.access_key.empty() || settings.secret_key.empty()) {
    return absl::FailedPreconditionError(absl::StrCat(
        "no S3 credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, "
        "or add the profile `",
        name,
        "` to ~/.aws/credentials, for the coordinator, the servers and the "
        "client"));
  }
  settings.endpoint = std::string(absl::StripSuffix(
      FirstSet({variable("AWS_ENDPOINT_URL_S3"), variable("AWS_ENDPOINT_URL"),
                services["s3.endpoint_url"], profile["s3.endpoint_url"],
                profile["endpoint_url"]}),
      "/"));
  settings.region =
      FirstSet({variable("AWS_REGION"), variable("AWS_DEFAULT_REGION"),
                profile["region"], settings.region});
  settings.ca_bundle =
      FirstSet({variable("AWS_CA_BUNDLE"), profile["ca_bundle"]});
  const auto attempts =
      ParseInt(FirstSet({variable("AWS_MAX_ATTEMPTS"), profile["max_attempts"],
                         absl::StrCat(settings.attempts_max)}),
               {1, 1000});
  PARAMO_RETURN_IF_ERROR(Annotate(attempts.status(), "AWS_MAX_ATTEMPTS"));
  settings.attempts_max = static_cast<int>(*attempts);
  PARAMO_RETURN_IF_ERROR(CheckSettings(settings));
  return settings;
}

}  // namespace paramo
