// Copies a version to another store: first its files, and then its entry in the
// registry. The id of its snapshot identifies a version in every store.
#include <algorithm>
#include <optional>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/model/version_operations.h"
#include "client/snapshot/copy.h"
#include "common/base/fault_point.h"
#include "common/base/status.h"
#include "common/clock/deadline.h"
#include "common/snapshot/repository.h"
#include "common/versions/retention.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo::model {
namespace {

std::optional<VersionInfo> FindCopy(const versions::Registry& target,
                                    const versions::VersionList& list,
                                    uint64_t snapshot_id) {
  for (const auto& [number, version] : list.versions) {
    if (version.snapshot_id == snapshot_id) {
      return DescribeVersion(target, list, version);
    }
  }
  return std::nullopt;
}

// An incremental version shares most of its files with these.
std::set<std::string> ChunksOfNewest(const versions::Registry& target,
                                     const versions::VersionList& list) {
  std::set<std::string> keys;
  if (list.versions.empty()) return keys;
  const auto newest = target.LoadManifest(list.versions.rbegin()->second);
  if (!newest.ok()) return keys;
  for (const Chunk& chunk : AllChunks(*newest)) keys.insert(chunk.key());
  return keys;
}

absl::StatusOr<VersionInfo> RegisterCopy(const versions::Registry& target,
                                         versions::Version copy,
                                         const Deadline& deadline) {
  const uint64_t source_number = copy.number;
  std::optional<VersionInfo> rival;
  const auto add = [&](versions::VersionList& now) {
    rival = FindCopy(target, now, copy.snapshot_id);
    if (rival) return absl::AlreadyExistsError("a concurrent copy was faster");
    if (deadline.passed()) {
      return absl::DeadlineExceededError(
          "copying took more than a day; repeat the command to resume it");
    }
    now.last_number = std::max(now.last_number, source_number - 1);
    const absl::StatusOr<uint64_t> number = now.Add(copy);
    copy.number = number.value_or(0);
    return number.status();
  };
  // A concurrent copy is among the recent versions.
  const auto list =
      target.Update(add, [](const versions::VersionList&) { return false; });
  if (list.ok()) ForgetPublish(target, copy.snapshot).IgnoreError();
  if (rival) {
    DeleteUnusedSnapshots(target, {copy}, ReadHostDate()).IgnoreError();
    return *std::move(rival);
  }
  PARAMO_RETURN_IF_ERROR(list.status());
  return DescribeVersion(target, *list, copy);
}

}  // namespace

absl::StatusOr<VersionInfo> CopyVersion(const versions::Registry& source,
                                        versions::Version version,
                                        const versions::Registry& target,
                                        const ProgressCallback& progress) {
  PARAMO_ASSIGN_OR_RETURN(v1::Manifest manifest, source.LoadManifest(version));
  PARAMO_ASSIGN_OR_RETURN(const versions::VersionList list, target.Fetch());
  const auto earlier = FindCopy(target, list, version.snapshot_id);
  if (!earlier) PARAMO_RETURN_IF_ERROR(target.CheckCanAdd());
  // Under its old name, retention could take the snapshot for an abandoned one.
  // The same holds for a name from a host whose date is behind.
  const absl::Time started =
      std::max({ReadHostDate().time, versions::DateOfNewest(list),
                absl::FromUnixMillis(version.created_unix_ms)});
  const SteadyClock clock;
  const Deadline deadline(clock, versions::kPublishTimeMax);
  version.snapshot =
      earlier ? earlier->snapshot : versions::MakeSnapshotName(started);
  manifest.set_name(version.snapshot);
  if (!earlier) versions::NotePublish(target, version.snapshot);
  // A repeated copy verifies all files, and so repairs the version.
  const std::set<std::string> shared =
      earlier ? std::set<std::string>() : ChunksOfNewest(target, list);
  const auto copied = client::CopySnapshotFiles(source.store(), target.store(),
                                                manifest, shared, progress);
  if (absl::IsDataLoss(copied.status())) {  // retention may be the cause
    PARAMO_RETURN_IF_ERROR(
        source.Resolve(absl::StrCat(version.number)).status());
  }
  PARAMO_RETURN_IF_ERROR(copied.status());
  PARAMO_RETURN_IF_ERROR(
      SnapshotRepository(target.store()).SetPinned(version.snapshot, true));
  if (earlier) return *earlier;
  FaultPoint("client.copy_version.pinned");
  version.new_bytes = 0;
  for (const Chunk& chunk : AllChunks(manifest)) {
    if (!shared.contains(chunk.key())) version.new_bytes += chunk.file_bytes();
  }
  return RegisterCopy(target, std::move(version), deadline);
}

}  // namespace paramo::model
