// The bucket and key that an s3:// URL names.
#pragma once

#include <map>
#include <memory>
#include <string>

#include "absl/status/statusor.h"

namespace paramo {

class S3Client;

// Also accepts s3a://, as Spark and Hadoop write it.
bool IsS3Url(const std::string& url);

struct S3Location {
  std::string origin;  // s3://BUCKET/
  std::string key;
  std::shared_ptr<S3Client> client;  // shared by the locations of a bucket
};

// Keeps one client per bucket. Threads: one.
class S3Buckets {
 public:
  // Requires IsS3Url. Errors: those of NormalizeStoreUrl and LoadS3Settings.
  absl::StatusOr<S3Location> Locate(const std::string& url);

 private:
  std::map<std::string, std::shared_ptr<S3Client>> clients_;
};

}  // namespace paramo
