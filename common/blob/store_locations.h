// The operator's list of places where snapshots may be written.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/blob/blob_store.h"

namespace paramo {

class Config;

// Directories and S3 prefixes. An empty list allows every store.
using StoreLocations = std::vector<std::string>;

// Declares --snapshot-locations; parsing normalizes its entries.
void DeclareStoreLocations(Config& config, StoreLocations& allowed);

// Does not touch the file system.
// Errors: PERMISSION_DENIED  `url` is not at or below an allowed location
//         those of NormalizeStoreUrl
absl::Status CheckStoreLocation(const StoreLocations& allowed,
                                absl::string_view url);

// OpenBlobStore after that check, which it repeats with symbolic links
// resolved.
absl::StatusOr<std::unique_ptr<BlobStore>> OpenAllowedStore(
    const StoreLocations& allowed, absl::string_view url);

}  // namespace paramo
