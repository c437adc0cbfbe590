// Writes S3 objects that, unlike blobs, have any name and can be replaced.
#pragma once

#include <memory>
#include <string>

#include "common/blob/blob_store.h"

namespace paramo {

class S3Client;

// Commit replaces an existing object atomically. Borrows `client`.
std::unique_ptr<BlobWriter> ReplaceS3Object(S3Client& client,
                                            const std::string& object);

// Starts an upload and aborts it. Errors: those of BlobStore.
absl::Status CheckS3Writable(S3Client& client, const std::string& object);

}  // namespace paramo
