// The part of CopySnapshot that the copy of a version shares.
#pragma once

#include <cstdint>
#include <set>
#include <string>

#include "common/snapshot/manifest.h"
#include "paramo/snapshot.h"

namespace paramo::client {

// Adds `manifest` and its chunks to `to`, and returns the bytes written. It
// checks only the size of the chunks in `to` whose keys are in `verified`.
// Errors: those of CopySnapshot
absl::StatusOr<uint64_t> CopySnapshotFiles(
    BlobStore& from, BlobStore& to, const v1::Manifest& manifest,
    const std::set<std::string>& verified, const ProgressCallback& progress);

}  // namespace paramo::client
