// AWS credentials, and the two services that issue temporary ones to pods and
// containers.
#pragma once

#include <string>
#include <variant>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "common/blob/http_client.h"

namespace paramo {

struct AwsCredentials {
  std::string access_key;
  std::string secret_key;
  std::string session_token{};
  absl::Time expiry = absl::InfiniteFuture();

  bool operator==(const AwsCredentials&) const = default;
};

// STS exchanges the token for credentials (IAM roles for service accounts).
struct WebIdentity {
  std::string url;  // of STS
  std::string role_arn;
  std::string session_name;
  std::string token_file;
};

// The agent of ECS or of EKS Pod Identity.
struct ContainerEndpoint {
  std::string url;
  std::string token;       // may be empty
  std::string token_file;  // overrides `token`
};

using AwsCredentialSource =
    std::variant<AwsCredentials, WebIdentity, ContainerEndpoint>;

// Makes at most one request. Reads the token file each time, because Kubernetes
// replaces it. Messages name the service and contain no token or key.
// Errors: UNAVAILABLE          try again
//         PERMISSION_DENIED    the service rejected the token or the role
//         FAILED_PRECONDITION  an unusable token file or response
absl::StatusOr<AwsCredentials> FetchAwsCredentials(
    const AwsCredentialSource& source, HttpClient& http);

// Parse the services' replies, with the errors of FetchAwsCredentials.
absl::StatusOr<AwsCredentials> ParseStsReply(const HttpReply& reply);
absl::StatusOr<AwsCredentials> ParseContainerReply(const HttpReply& reply);

}  // namespace paramo
