// AWS Signature Version 4 for S3. libcurl's own signer is not used because
// versions 8.14 to 8.18 sign a `+` in a query as a space, and continuation
// tokens and upload ids contain that character.
#pragma once

#include <string>

#include "absl/time/time.h"
#include "common/blob/aws_credentials.h"
#include "common/blob/http_client.h"

namespace paramo {

// Adds `host`, `authorization` and the x-amz-* headers that it requires, and
// signs all headers. The URL must be in the canonical form of S3RequestUrl.
void SignS3Call(const AwsCredentials& credentials, const std::string& region,
                absl::Time now, HttpCall& call);

}  // namespace paramo
