// A blob store in Amazon S3 or a compatible service.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "common/blob/blob_store.h"
#include "common/blob/s3_settings.h"

namespace paramo {

class S3Client;

// `prefix` may be empty and has no leading or trailing slash.
std::unique_ptr<BlobStore> MakeS3Store(const S3Settings& settings,
                                       const std::string& bucket,
                                       const std::string& prefix);

// Returns the objects whose names begin with `root` + `start`, without `root`,
// sorted by key. After each page, `on_page` gets the number of objects so far,
// and may end the listing with an error.
absl::StatusOr<std::vector<BlobInfo>> ListS3Objects(
    S3Client& client, const std::string& root, const std::string& start,
    const std::function<absl::Status(size_t objects)>& on_page = {});

// Appends the objects of one ListObjectsV2 response to `blobs`, without
// `prefix`. Returns the continuation token, which is empty on the last page.
// Errors: FAILED_PRECONDITION if `xml` is not such a response.
absl::StatusOr<std::string> ParseS3Listing(absl::string_view xml,
                                           absl::string_view prefix,
                                           std::vector<BlobInfo>& blobs);

}  // namespace paramo
