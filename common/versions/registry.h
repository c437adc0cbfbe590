// The published versions of one model in a blob store. It needs no cluster.
// docs/formats/versions.md describes the files and the commit protocol.
#pragma once

#include <memory>
#include <string>

#include "absl/functional/function_ref.h"
#include "common/blob/blob_store.h"
#include "common/snapshot/manifest.h"
#include "common/versions/version_list.h"

namespace paramo::versions {

// Holds no state besides the store, so any number of processes may use one.
//
// Errors:  those of BlobStore
//          DATA_LOSS            a damaged file, which the message names
//          FAILED_PRECONDITION  a newer format
// Threads: any. Every method but Open blocks on I/O.
class Registry {
 public:
  // Returns the URL of the model's own snapshot store within the store `url`.
  // Errors: INVALID_ARGUMENT
  static absl::StatusOr<std::string> UrlOf(absl::string_view url,
                                           absl::string_view model);
  // Errors: those of UrlOf and OpenBlobStore
  static absl::StatusOr<Registry> Open(absl::string_view url,
                                       absl::string_view model);
  // `store` is at UrlOf.
  explicit Registry(std::unique_ptr<BlobStore> store);

  // Holds the chunks of the versions.
  BlobStore& store() const { return *store_; }

  // Returns an empty list if nothing was published.
  // Cost: one listing of a few files, and one small read.
  absl::StatusOr<VersionList> Fetch() const;
  // Fetch, then VersionList::Find. Errors: NOT_FOUND
  absl::StatusOr<Version> Resolve(absl::string_view reference) const;
  // Errors: NOT_FOUND if retention has deleted the version
  absl::StatusOr<v1::Manifest> LoadManifest(const Version& version) const;

  // Applies `change` to the newest list atomically, and returns the result. It
  // calls `change` again if another writer came first.
  // Errors: those of `change`, after which nothing has changed
  absl::StatusOr<VersionList> Update(
      absl::FunctionRef<absl::Status(VersionList&)> change) const;

 private:
  std::unique_ptr<BlobStore> store_;
};

}  // namespace paramo::versions
