#include "worker/data/files/s3_location.h"

#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_split.h"
#include "common/base/status.h"
#include "common/blob/blob_store.h"
#include "common/blob/s3_client.h"
#include "worker/data/files/s3_reader.h"

namespace paramo {

bool IsS3Url(const std::string& url) {
  return absl::StartsWithIgnoreCase(url, "s3://") ||
         absl::StartsWithIgnoreCase(url, "s3a://");
}

absl::StatusOr<S3Location> S3Buckets::Locate(const std::string& url) {
  const auto [bucket, key] = std::pair<std::string, std::string>(
      absl::StrSplit(url.substr(url.find('/') + 2), absl::MaxSplits('/', 1)));
  PARAMO_ASSIGN_OR_RETURN(const std::string origin,
                          NormalizeStoreUrl("s3://" + bucket));
  S3Location& known = buckets_[bucket];
  if (known.client == nullptr) {
    PARAMO_ASSIGN_OR_RETURN(auto settings, LoadS3Settings(ProcessVariable));
    // All workers start at once. Each has a fixed number of requests under way,
    // so their backoff lowers the job's rate to what S3 allows.
    settings.throttle_patience = absl::Minutes(10);
    known.client = std::make_shared<S3Client>(std::move(settings), bucket);
    known.reader = std::make_shared<S3Reader>(known.client);
  }
  return S3Location{origin + "/", key, known.client, known.reader};
}

}  // namespace paramo
