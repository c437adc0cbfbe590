// docs/formats/snapshot.md explains why the order of the steps is safe.
#include "common/snapshot/repository.h"

#include <algorithm>
#include <map>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/snapshot/garbage_collector.h"
#include "common/snapshot/store_layout.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo {
namespace {

std::string PinKey(const std::string& name) { return "pins/" + name; }

absl::Status NameTaken(const BlobStore& store, const std::string& name) {
  return absl::AlreadyExistsError(
      absl::StrCat("snapshot ", name, " already exists in ", store.url(),
                   "; choose another name or delete it"));
}

absl::Status NoSuchSnapshot(BlobStore& store, const std::string& name) {
  // A missing directory or bucket is the more useful error.
  PARAMO_RETURN_IF_ERROR(store.List("pending").status());
  return absl::NotFoundError(
      absl::StrCat("there is no snapshot ", name, " in ", store.url()));
}

absl::Status CheckListed(BlobStore& store, const std::string& name) {
  PARAMO_RETURN_IF_ERROR(CheckSnapshotName(name));
  if (store.Size(ManifestKey(name)).ok()) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const auto names, SnapshotRepository(store).Names());
  return std::binary_search(names.begin(), names.end(), name)
             ? absl::OkStatus()
             : NoSuchSnapshot(store, name);
}

bool IsUnreachable(const absl::Status& status) {
  return absl::IsUnavailable(status) || absl::IsCancelled(status);
}

// Lists only the manifest's own folders, however many others the store has.
absl::Status CheckChunkSizes(BlobStore& store, const v1::Manifest& manifest) {
  std::map<uint64_t, std::vector<BlobInfo>> folders;  // by snapshot id
  for (const Chunk& chunk : AllChunks(manifest)) {
    const auto [folder, is_new] = folders.try_emplace(chunk.snapshot_id);
    std::vector<BlobInfo>& blobs = folder->second;
    if (is_new) {
      PARAMO_ASSIGN_OR_RETURN(blobs,
                              store.List(ChunkFolder(chunk.snapshot_id)));
    }
    const BlobInfo wanted = {chunk.key(), chunk.file_bytes()};
    const auto found = std::lower_bound(blobs.begin(), blobs.end(), wanted);
    if (found == blobs.end() || found->key != wanted.key ||
        found->bytes != wanted.bytes) {
      PARAMO_RETURN_IF_ERROR(CheckChunkSize(store, chunk));
    }
  }
  return absl::OkStatus();
}

// Protects the folder `id` and the chunks of `shared`.
v1::PendingSnapshot MakeMarker(uint64_t id, const v1::Manifest& shared,
                               Date now) {
  std::set<uint64_t> ids = {id};
  for (const Chunk& chunk : AllChunks(shared)) ids.insert(chunk.snapshot_id);
  v1::PendingSnapshot marker;
  // This host's date may be behind, and the marker must not look abandoned.
  marker.set_started_unix_ms(std::max(
      absl::ToUnixMillis(now.time), now.agreed ? 0 : shared.created_unix_ms()));
  marker.mutable_snapshot_ids()->Add(ids.begin(), ids.end());
  return marker;
}

absl::Status CheckPending(BlobStore& store, uint64_t marker_id,
                          const std::string& name) {
  absl::Status status = store.Size(PendingKey(marker_id)).status();
  if (!absl::IsNotFound(status)) return status;
  return absl::AbortedError(
      absl::StrCat("snapshot ", name, " was aborted by another process"));
}

// Errors: DATA_LOSS for a missing chunk; otherwise as Commit.
absl::Status WriteManifest(BlobStore& store, const v1::Manifest& manifest,
                           uint64_t marker_id) {
  const std::string& name = manifest.name();
  PARAMO_RETURN_IF_ERROR(CheckPending(store, marker_id, name));
  PARAMO_RETURN_IF_ERROR(CheckChunkSizes(store, manifest));
  const std::string key = ManifestKey(name);
  const absl::Status written = store.Put(key, EncodeManifest(manifest));
  if (absl::IsAlreadyExists(written)) return NameTaken(store, name);
  PARAMO_RETURN_IF_ERROR(written);
  // A process that removed the marker meanwhile may be deleting the chunks.
  absl::Status pending = CheckPending(store, marker_id, name);
  if (absl::IsAborted(pending)) PARAMO_RETURN_IF_ERROR(store.Delete(key));
  // A marker that stays expires like an abandoned one.
  if (pending.ok()) store.Delete(PendingKey(marker_id)).IgnoreError();
  return pending;
}

absl::Status AbortEarlierAttempts(
    BlobStore& store, const SnapshotRepository::BeginOptions& options,
    std::map<uint64_t, v1::PendingSnapshot> unfinished) {
  std::erase_if(unfinished, [&](const auto& one) {
    return !options.lineage.Contains(one.second) ||
           options.running.contains(one.first);
  });
  if (unfinished.empty()) return absl::OkStatus();
  const SnapshotRepository repository(store);
  absl::Status unreadable;
  PARAMO_ASSIGN_OR_RETURN(
      const auto manifests,
      repository.LoadAll(options.lineage.cluster_id, unreadable));
  // A paused writer would withdraw its manifest if its marker disappeared.
  for (const v1::Manifest& done : manifests) unfinished.erase(done.id());
  for (const auto& [id, pending] : unfinished) {
    // A failed cleanup must not prevent a new snapshot.
    repository.Abort(id, options.now).IgnoreError();
  }
  return absl::OkStatus();
}

// Returns the names among which to look for the parent.
absl::StatusOr<std::vector<std::string>> ListPossibleParents(
    BlobStore& store, const SnapshotRepository::BeginOptions& options) {
  constexpr size_t kVersionsTried = 16;
  const std::optional<std::string>& newest = options.newest_version;
  if (newest && !newest->empty() && store.Size(ManifestKey(*newest)).ok()) {
    return std::vector{*newest};
  }
  PARAMO_ASSIGN_OR_RETURN(auto names, SnapshotRepository(store).Names());
  if (newest && names.size() > kVersionsTried) {
    names.erase(names.begin(), names.end() - kVersionsTried);
  }
  return names;
}

// Returns the lineage's newest snapshot that has one of the tables, because
// other models may share the store.
absl::StatusOr<std::optional<v1::Manifest>> FindParent(
    BlobStore& store, const SnapshotRepository::BeginOptions& options) {
  const auto is_wanted = [&](const v1::ManifestTable& table) {
    return options.tables.contains(table.id());
  };
  PARAMO_ASSIGN_OR_RETURN(const auto names,
                          ListPossibleParents(store, options));
  std::optional<v1::Manifest> parent;
  for (const std::string& name : names) {
    auto manifest = SnapshotRepository(store).Load(name);
    if (IsUnreachable(manifest.status())) return manifest.status();
    if (manifest.ok() && options.lineage.Contains(*manifest) &&
        (options.tables.empty() ||
         std::ranges::any_of(manifest->tables(), is_wanted)) &&
        (!parent || options.lineage.IsNewer(*manifest, *parent))) {
      parent = *std::move(manifest);
    }
  }
  return parent;
}

absl::Status CheckUnpinned(BlobStore& store, const std::string& name) {
  const absl::Status pin = store.Size(PinKey(name)).status();
  if (!pin.ok()) return absl::IsNotFound(pin) ? absl::OkStatus() : pin;
  return absl::FailedPreconditionError(
      absl::StrCat("snapshot ", name, " is pinned; run `paramo snapshot unpin ",
                   name, " --from ", store.url(), "` first"));
}

// SetPinned writes the pin and then looks for the manifest. This removes the
// manifest and then looks for the pin, so one of the two notices the other.
absl::Status RemoveManifest(BlobStore& store, const std::string& name,
                            GarbageCollector& collector) {
  PARAMO_RETURN_IF_ERROR(CheckUnpinned(store, name));
  const std::string key = ManifestKey(name);
  const auto bytes = store.Get(key, kManifestBytesMax);
  if (IsUnreachable(bytes.status())) return bytes.status();
  PARAMO_RETURN_IF_ERROR(store.Delete(key));
  if (!bytes.ok()) return absl::OkStatus();
  if (absl::Status pin = CheckUnpinned(store, name); !pin.ok()) {
    PARAMO_RETURN_IF_ERROR(store.Put(key, *bytes));
    return pin;
  }
  if (const auto manifest = DecodeManifest(*bytes); manifest.ok()) {
    collector.Release(*manifest);
  }
  return absl::OkStatus();
}

}  // namespace

absl::StatusOr<std::vector<std::string>> SnapshotRepository::Names() const {
  PARAMO_ASSIGN_OR_RETURN(const auto blobs, store_.List("manifests"));
  std::vector<std::string> names;
  for (const BlobInfo& blob : blobs) {
    if (auto name = SnapshotNameOf(blob.key)) names.push_back(*std::move(name));
  }
  std::sort(names.begin(), names.end());
  return names;
}

absl::StatusOr<v1::Manifest> SnapshotRepository::Load(
    const std::string& name) const {
  PARAMO_RETURN_IF_ERROR(CheckSnapshotName(name));
  const auto bytes = store_.Get(ManifestKey(name), kManifestBytesMax);
  if (absl::IsNotFound(bytes.status())) return NoSuchSnapshot(store_, name);
  PARAMO_RETURN_IF_ERROR(bytes.status());
  auto manifest = DecodeManifest(*bytes);
  PARAMO_RETURN_IF_ERROR(
      Annotate(manifest.status(), store_.UrlOf(ManifestKey(name))));
  if (manifest->name() != name) {
    // The user copied or renamed the manifest, which exempts it from retention.
    manifest->set_name(name);
    manifest->clear_schedule();
  }
  return manifest;
}

absl::StatusOr<std::vector<v1::Manifest>> SnapshotRepository::LoadAll(
    uint64_t cluster_id, absl::Status& unreadable) const {
  PARAMO_ASSIGN_OR_RETURN(const auto names, Names());
  std::vector<v1::Manifest> manifests;
  for (const std::string& name : names) {
    auto manifest = Load(name);
    if (IsUnreachable(manifest.status())) return manifest.status();
    if (!absl::IsNotFound(manifest.status())) {
      unreadable.Update(manifest.status());
    }
    if (manifest.ok() && manifest->cluster_id() == cluster_id) {
      manifests.push_back(*std::move(manifest));
    }
  }
  return manifests;
}

absl::StatusOr<std::optional<v1::Manifest>> SnapshotRepository::Begin(
    const BeginOptions& options) const {
  PARAMO_RETURN_IF_ERROR(CheckSnapshotName(options.name));
  std::optional<v1::Manifest> parent;
  // The directory of a new store does not exist yet.
  if (auto pending = LoadPending(store_); !absl::IsNotFound(pending.status())) {
    PARAMO_RETURN_IF_ERROR(pending.status());
    absl::Status taken = store_.Size(ManifestKey(options.name)).status();
    if (taken.ok()) return NameTaken(store_, options.name);
    if (!absl::IsNotFound(taken)) return taken;
    PARAMO_RETURN_IF_ERROR(
        AbortEarlierAttempts(store_, options, *std::move(pending)));
    if (options.incremental) {
      PARAMO_ASSIGN_OR_RETURN(parent, FindParent(store_, options));
    }
  }
  v1::PendingSnapshot marker =
      MakeMarker(options.id, parent.value_or(v1::Manifest()), options.now);
  marker.set_cluster_id(options.lineage.cluster_id);
  marker.set_writer_id(options.lineage.writer_id);
  marker.set_sequence(options.lineage.sequence());
  PARAMO_RETURN_IF_ERROR(
      store_.Put(PendingKey(options.id), marker.SerializeAsString()));
  if (parent) {
    // The marker protects only a parent that existed when it was written.
    const auto current = Load(parent->name());
    if (!current.ok() || current->id() != parent->id() ||
        !CheckChunkSizes(store_, *parent).ok()) {
      parent.reset();
    }
  }
  return parent;
}

absl::Status SnapshotRepository::Commit(const v1::Manifest& manifest) const {
  PARAMO_RETURN_IF_ERROR(CheckSnapshotName(manifest.name()));
  PARAMO_RETURN_IF_ERROR(DecodeManifest(EncodeManifest(manifest)).status());
  absl::Status status = WriteManifest(store_, manifest, manifest.id());
  if (!absl::IsDataLoss(status)) return status;
  return absl::FailedPreconditionError(absl::StrCat(
      status.message(),
      "; the coordinator and all servers must see the same store, so use a "
      "shared file system or S3"));
}

absl::Status SnapshotRepository::Abort(uint64_t id, Date now) const {
  PARAMO_RETURN_IF_ERROR(store_.Delete(PendingKey(id)));
  store_.DiscardUncommitted(ChunkFolder(id)).IgnoreError();
  GarbageCollector collector(store_, now);
  collector.Release(id);
  return collector.Run().status();
}

absl::Status SnapshotRepository::AddCopy(
    v1::Manifest manifest, Date now,
    absl::FunctionRef<absl::Status()> copy_chunks) const {
  manifest.clear_schedule();
  const auto existing = Load(manifest.name());
  if (existing.ok() ? existing->id() != manifest.id()
                    : absl::IsDataLoss(existing.status())) {
    return NameTaken(store_, manifest.name());
  }
  if (!absl::IsNotFound(existing.status())) {
    PARAMO_RETURN_IF_ERROR(existing.status());
  }
  const uint64_t id = MakeRandomId();
  PARAMO_RETURN_IF_ERROR(store_.Put(
      PendingKey(id), MakeMarker(id, manifest, now).SerializeAsString()));
  absl::Status status = copy_chunks();
  if (status.ok() && !existing.ok()) {
    status = WriteManifest(store_, manifest, id);
    if (absl::IsDataLoss(status)) {
      status = absl::AbortedError(absl::StrCat(
          status.message(), "; another process deleted it, so copy again"));
    }
  }
  // The chunks of a failed copy stay for the grace period, so it can resume.
  store_.Delete(PendingKey(id)).IgnoreError();
  return status;
}

absl::Status SnapshotRepository::SetPinned(const std::string& name,
                                           bool pinned) const {
  PARAMO_RETURN_IF_ERROR(CheckSnapshotName(name));
  if (pinned) {
    PARAMO_RETURN_IF_ERROR(CheckListed(store_, name));
    const absl::Status written = store_.Put(PinKey(name), "");
    if (!absl::IsAlreadyExists(written)) PARAMO_RETURN_IF_ERROR(written);
  }
  absl::Status listed = CheckListed(store_, name);
  if (!pinned || absl::IsNotFound(listed)) {
    PARAMO_RETURN_IF_ERROR(store_.Delete(PinKey(name)));
  }
  return listed;
}

absl::StatusOr<std::set<std::string>> SnapshotRepository::PinnedNames() const {
  PARAMO_ASSIGN_OR_RETURN(const auto blobs, store_.List("pins"));
  std::set<std::string> names;
  for (const BlobInfo& blob : blobs) {
    names.emplace(absl::StripPrefix(blob.key, PinKey("")));
  }
  return names;
}

absl::StatusOr<uint64_t> SnapshotRepository::Delete(const std::string& name,
                                                    Date now) const {
  PARAMO_RETURN_IF_ERROR(CheckListed(store_, name));
  // An unreadable manifest can always be deleted, since that is the remedy.
  if (Load(name).ok()) {
    PARAMO_RETURN_IF_ERROR(
        Annotate(GarbageCollector::CheckManifests(store_),
                 absl::StrCat("snapshot ", name, " was not deleted")));
  }
  GarbageCollector collector(store_, now);
  PARAMO_RETURN_IF_ERROR(RemoveManifest(store_, name, collector));
  auto freed = collector.Run();
  PARAMO_RETURN_IF_ERROR(Annotate(
      freed.status(),
      absl::StrCat("snapshot ", name, " was deleted, but its chunks remain")));
  return freed;
}

absl::Status SnapshotRepository::Expire(const std::vector<std::string>& names,
                                        Date now) const {
  PARAMO_RETURN_IF_ERROR(GarbageCollector::CheckManifests(store_));
  GarbageCollector collector(store_, now);
  absl::Status status;
  for (const std::string& name : names) {
    absl::Status removed = RemoveManifest(store_, name, collector);
    if (IsUnreachable(removed)) return removed;
    if (removed.ok()) continue;
    PARAMO_ASSIGN_OR_RETURN(const auto pinned, PinnedNames());
    if (!pinned.contains(name)) status.Update(removed);
  }
  status.Update(collector.Run().status());
  return status;
}

}  // namespace paramo
