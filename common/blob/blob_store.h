// Immutable files in a directory or an S3 bucket.
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"

namespace paramo {

// Streams one blob. Destroying it before Commit discards the data.
// Threads: one at a time. It must not outlive its store.
class BlobWriter {
 public:
  virtual ~BlobWriter() = default;
  virtual absl::Status Append(absl::string_view bytes) = 0;
  // Makes the blob durable and visible, atomically.
  // Errors: ALREADY_EXISTS if the key is taken; the existing blob is kept.
  //         ABORTED if a concurrent request for the key has ended the upload;
  //         write the blob again.
  virtual absl::Status Commit() = 0;
};

struct BlobInfo {
  std::string key;
  uint64_t bytes = 0;
  // Changes when the blob is replaced. Empty if the store does not report it.
  std::string tag = {};

  bool operator<(const BlobInfo& other) const { return key < other.key; }
};

// A key is a relative path whose components consist of [A-Za-z0-9._-] and do
// not start with a dot. Messages name the URL of the blob.
//
// Errors:  INVALID_ARGUMENT     malformed key
//          NOT_FOUND            no such blob
//          FAILED_PRECONDITION  no such bucket; a symbolic link or a device; a
//                               file system without exclusive renames or links
//          PERMISSION_DENIED    file permissions or rejected credentials
//          RESOURCE_EXHAUSTED   the store is full
//          UNAVAILABLE          S3 failed on every attempt
// Threads: any. Every method blocks on I/O.
class BlobStore {
 public:
  virtual ~BlobStore() = default;

  virtual absl::StatusOr<std::unique_ptr<BlobWriter>> Create(
      const std::string& key) = 0;
  virtual absl::StatusOr<uint64_t> Size(const std::string& key) = 0;
  // Fills `out`. Errors: OUT_OF_RANGE if the blob ends first.
  virtual absl::Status Read(const std::string& key, uint64_t offset,
                            std::span<char> out) = 0;
  // As List, but also returns the files whose names are not valid keys.
  virtual absl::StatusOr<std::vector<BlobInfo>> ListAll(
      const std::string& folder) = 0;
  // Deleting a missing blob succeeds.
  virtual absl::Status Delete(const std::string& key) = 0;
  // Removes what killed writers left in `folder`, and the folder if it is
  // empty.
  virtual absl::Status DiscardUncommitted(const std::string& folder) = 0;
  // The normalized URL.
  virtual const std::string& url() const = 0;

  // Returns the committed blobs at any depth below `folder`, sorted by key.
  absl::StatusOr<std::vector<BlobInfo>> List(const std::string& folder);
  // Creates and commits a small blob.
  absl::Status Put(const std::string& key, absl::string_view bytes);
  // Reads a whole blob. Errors: DATA_LOSS if it exceeds `bytes_max`.
  absl::StatusOr<std::string> Get(const std::string& key, uint64_t bytes_max);
  // Checks that the store refuses to create a blob twice, which some services
  // with an S3 API allow. It leaves the empty blob `probe` in a bucket.
  // Errors: FAILED_PRECONDITION if the store overwrites blobs.
  absl::Status CheckConditionalWrites(const std::string& probe);
  std::string UrlOf(absl::string_view key) const;
};

// Calls `write`, which creates and commits one blob, again while it is ABORTED.
// Errors: UNAVAILABLE after a few conflicts; others of `write`.
absl::Status RetryBlobConflicts(absl::FunctionRef<absl::Status()> write);

absl::Status CheckBlobKey(absl::string_view key);

// Converts a path, file:///PATH or s3://BUCKET/PREFIX to a form that does not
// depend on the working directory. Errors: INVALID_ARGUMENT.
absl::StatusOr<std::string> NormalizeStoreUrl(absl::string_view url);

// Does not access the store. S3 settings come from this process's AWS
// environment variables and files.
// Errors: INVALID_ARGUMENT; FAILED_PRECONDITION if there are no credentials.
absl::StatusOr<std::unique_ptr<BlobStore>> OpenBlobStore(absl::string_view url);

}  // namespace paramo
