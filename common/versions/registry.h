// The published versions of one model in a blob store. It needs no cluster.
// docs/formats/versions.md describes the files and the commit protocol.
#pragma once

#include <memory>
#include <string>

#include "absl/functional/function_ref.h"
#include "common/blob/blob_store.h"
#include "common/snapshot/manifest.h"
#include "common/versions/registry_cache.h"
#include "common/versions/version_list.h"

namespace paramo::versions {

// The store has all state, so any number of processes may use one registry.
//
// Errors:  those of BlobStore
//          DATA_LOSS            a damaged file, which the message names
//          FAILED_PRECONDITION  a newer format; for a change, a store that
//                               ignores conditional writes
// Threads: any. Every method but Open blocks on I/O.
class Registry {
 public:
  // Returns the URL of the model's own snapshot store within the store `url`.
  // Errors: INVALID_ARGUMENT
  static absl::StatusOr<std::string> UrlOf(absl::string_view url,
                                           absl::string_view model);
  // Errors: those of UrlOf and OpenBlobStore
  static absl::StatusOr<Registry> Open(
      absl::string_view url, absl::string_view model,
      std::shared_ptr<RegistryCache> cache = nullptr);
  // `store` is at UrlOf. A caller that opens the registry repeatedly shares its
  // `cache` with each instance.
  explicit Registry(std::unique_ptr<BlobStore> store,
                    std::shared_ptr<RegistryCache> cache = nullptr);

  // Holds the chunks of the versions.
  BlobStore& store() const { return *store_; }

  // Returns an empty list if nothing was published.
  // Cost: as FetchRecent, and a read for about every 500 versions.
  absl::StatusOr<VersionList> Fetch() const;
  // Returns the last versions and changes, and all aliases with their last few
  // versions; see VersionList::lacks_versions.
  // Cost: one listing of a few files, and one read if the list has changed.
  absl::StatusOr<VersionList> FetchRecent() const;
  // FetchRecent if that tells what `reference` means, and otherwise Fetch.
  absl::StatusOr<VersionList> FetchFor(absl::string_view reference) const;
  // FetchFor, then VersionList::Find. Errors: NOT_FOUND
  absl::StatusOr<Version> Resolve(absl::string_view reference) const;

  struct Usage {
    uint64_t versions = 0;
    uint64_t bytes = 0;  // of the newest file; at most kRegistryBytesMax
  };
  absl::StatusOr<Usage> FetchUsage() const;

  // Errors: NOT_FOUND if retention has deleted the version
  absl::StatusOr<v1::Manifest> LoadManifest(const Version& version) const;

  // Returns the error that adding a version would have now, so that a caller
  // learns of it before writing any row.
  absl::Status CheckCanAdd() const;
  // Applies `change` to the newest list atomically, and returns the result. It
  // calls `change` again if another writer came first. `change` gets the recent
  // list, unless `needs_all` is true for that.
  // Errors: those of `change`, after which nothing has changed
  using Change = absl::FunctionRef<absl::Status(VersionList&)>;
  using NeedsAll = absl::FunctionRef<bool(const VersionList&)>;
  absl::StatusOr<VersionList> Update(Change change, NeedsAll needs_all) const;
  // The same with the full list.
  absl::StatusOr<VersionList> Update(Change change) const;

 private:
  std::unique_ptr<BlobStore> store_;
  std::shared_ptr<RegistryCache> cache_;
};

}  // namespace paramo::versions
