// The bucket and key that an s3:// URL names.
#pragma once

#include <map>
#include <memory>
#include <string>

#include "absl/status/statusor.h"

namespace paramo {

class S3Client;
class S3Reader;

// Also accepts s3a://, as Spark and Hadoop write it.
bool IsS3Url(const std::string& url);

struct S3Location {
  std::string origin;  // s3://BUCKET/
  std::string key;
  // The locations of a bucket share these.
  std::shared_ptr<S3Client> client;
  std::shared_ptr<S3Reader> reader;
};

// Keeps one client per bucket. Threads: one.
class S3Buckets {
 public:
  // Requires IsS3Url. Errors: those of NormalizeStoreUrl and LoadS3Settings.
  absl::StatusOr<S3Location> Locate(const std::string& url);

 private:
  std::map<std::string, S3Location> buckets_;  // without keys
};

}  // namespace paramo
