// List, describe, verify, pin and delete, which need only the store.
#include <algorithm>

#include "client/snapshot/results.h"
#include "client/snapshot/snapshot_reader.h"
#include "common/base/status.h"
#include "common/snapshot/repository.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo {
namespace {

absl::StatusOr<std::vector<SnapshotInfo>> List(const std::string& url) {
  PARAMO_ASSIGN_OR_RETURN(const auto store, OpenBlobStore(url));
  const SnapshotRepository repository(*store);
  PARAMO_ASSIGN_OR_RETURN(const auto names, repository.Names());
  PARAMO_ASSIGN_OR_RETURN(const auto pinned, repository.PinnedNames());
  std::vector<SnapshotInfo> infos;
  for (const std::string& name : names) {
    const auto manifest = repository.Load(name);
    if (absl::IsNotFound(manifest.status())) continue;  // deleted meanwhile
    if (absl::IsUnavailable(manifest.status())) return manifest.status();
    const auto info =
        manifest.ok() ? client::Summarize(*manifest) : manifest.status();
    infos.push_back(info.value_or(SnapshotInfo()));
    infos.back().name = name;
    infos.back().pinned = pinned.contains(name);
    infos.back().error = std::string(info.status().message());
  }
  std::stable_sort(infos.begin(), infos.end(),
                   [](const SnapshotInfo& a, const SnapshotInfo& b) {
                     return a.created_unix_ms < b.created_unix_ms;
                   });
  return infos;
}

absl::StatusOr<SnapshotInfo> SummarizeStored(BlobStore& store,
                                             const v1::Manifest& manifest) {
  PARAMO_ASSIGN_OR_RETURN(SnapshotInfo info, client::Summarize(manifest));
  PARAMO_ASSIGN_OR_RETURN(const auto pinned,
                          SnapshotRepository(store).PinnedNames());
  info.pinned = pinned.contains(info.name);
  return info;
}

absl::StatusOr<SnapshotInfo> Describe(const std::string& name,
                                      const std::string& url) {
  PARAMO_ASSIGN_OR_RETURN(const auto store, OpenBlobStore(url));
  PARAMO_ASSIGN_OR_RETURN(const v1::Manifest manifest,
                          SnapshotRepository(*store).Load(name));
  return SummarizeStored(*store, manifest);
}

absl::StatusOr<SnapshotInfo> Verify(const std::string& name,
                                    const std::string& url,
                                    const ProgressCallback& progress) {
  PARAMO_ASSIGN_OR_RETURN(const auto store, OpenBlobStore(url));
  PARAMO_ASSIGN_OR_RETURN(const v1::Manifest manifest,
                          SnapshotRepository(*store).Load(name));
  PARAMO_RETURN_IF_ERROR(
      client::SnapshotReader(*store, progress).Verify(manifest));
  return SummarizeStored(*store, manifest);
}

absl::StatusOr<uint64_t> Delete(const std::string& name,
                                const std::string& url) {
  PARAMO_ASSIGN_OR_RETURN(const auto store, OpenBlobStore(url));
  return SnapshotRepository(*store).Delete(name, ReadHostDate());
}

absl::Status SetPinned(const std::string& name, const std::string& url,
                       bool pinned) {
  PARAMO_ASSIGN_OR_RETURN(const auto store, OpenBlobStore(url));
  return SnapshotRepository(*store).SetPinned(name, pinned);
}

}  // namespace

inline namespace sdk {

Result<std::vector<SnapshotInfo>> ListSnapshots(const std::string& url) {
  return client::SnapshotResult("list", List(url));
}

Result<SnapshotInfo> DescribeSnapshot(const std::string& name,
                                      const std::string& url) {
  return client::SnapshotResult("describe", Describe(name, url));
}

Result<SnapshotInfo> VerifySnapshot(const std::string& name,
                                    const std::string& url,
                                    const ProgressCallback& progress) {
  return client::SnapshotResult("verify", Verify(name, url, progress));
}

Result<uint64_t> DeleteSnapshot(const std::string& name,
                                const std::string& url) {
  return client::SnapshotResult("delete", Delete(name, url));
}

Status PinSnapshot(const std::string& name, const std::string& url) {
  return client::SnapshotStatus("pin", SetPinned(name, url, /*pinned=*/true));
}

Status UnpinSnapshot(const std::string& name, const std::string& url) {
  return client::SnapshotStatus("unpin",
                                SetPinned(name, url, /*pinned=*/false));
}

}  // namespace sdk
}  // namespace paramo
