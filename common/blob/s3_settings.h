// S3 endpoint and credentials from the AWS environment variables and files.
// Instance metadata, SSO and credential processes are not consulted.
#pragma once

#include <map>
#include <string>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "common/blob/aws_credentials.h"

namespace paramo {

struct S3Settings {
  std::string endpoint;  // http(s)://HOST[:PORT]; empty means Amazon S3
  std::string region = "us-east-1";
  AwsCredentialSource credentials;
  std::string ca_bundle;  // empty means the system's certificates
  int attempts_max = 7;   // per request; 6 to 13 s of backoff in total
  // A request that S3 throttles is repeated for this long before its attempts
  // begin to count.
  absl::Duration throttle_patience = absl::ZeroDuration();
};

// Returns "" for a variable that is not set.
std::string ProcessVariable(const char* name);

// Precedence: variables, the credentials file, the config file. For
// credentials: keys, web identity, the container endpoint. Sends no request.
// Errors: FAILED_PRECONDITION  no credentials
//         INVALID_ARGUMENT     a malformed setting
absl::StatusOr<S3Settings> LoadS3Settings(
    absl::FunctionRef<std::string(const char* name)> variable);

// Returns one section of an AWS INI file. A nested key is "parent.key".
std::map<std::string, std::string> ParseAwsSection(absl::string_view text,
                                                   absl::string_view section);

}  // namespace paramo
