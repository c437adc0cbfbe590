// docs/formats/snapshot.md explains why the order of the steps is safe.
#include "common/snapshot/repository.h"

#include <algorithm>
#include <map>
#include <set>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "absl/strings/strip.h"
#include "common/base/status.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo {
namespace {

constexpr absl::Duration kAbandonedAfter = absl::Hours(24);
constexpr uint64_t kPendingBytesMax = 1 << 20;

using PendingMap = std::map<uint64_t, v1::PendingSnapshot>;

std::string ManifestKey(const std::string& name) {
  return absl::StrCat("manifests/", name, ".manifest");
}

std::string PendingKey(uint64_t id) {
  return absl::StrCat("pending/", absl::Hex(id, absl::kZeroPad16));
}

// Returns the hexadecimal number in component `index` of `key`, or 0.
uint64_t IdIn(const std::string& key, size_t index) {
  const std::vector<absl::string_view> parts = absl::StrSplit(key, '/');
  uint64_t id = 0;
  return index < parts.size() && absl::SimpleHexAtoi(parts[index], &id) ? id
                                                                        : 0;
}

absl::Status NameTaken(const BlobStore& store, const std::string& name) {
  return absl::AlreadyExistsError(
      absl::StrCat("snapshot ", name, " already exists in ", store.url(),
                   "; choose another name or delete it"));
}

absl::Status NoSuchSnapshot(BlobStore& store, const std::string& name) {
  // A missing directory or bucket is the more useful error.
  PARAMO_RETURN_IF_ERROR(store.List("manifests").status());
  return absl::NotFoundError(
      absl::StrCat("there is no snapshot ", name, " in ", store.url()));
}

absl::Status CheckChunkSizes(BlobStore& store, const v1::Manifest& manifest) {
  PARAMO_ASSIGN_OR_RETURN(const auto blobs, store.List("chunks"));
  for (const Chunk& chunk : AllChunks(manifest)) {
    const BlobInfo wanted = {chunk.key(), chunk.file_bytes()};
    const auto found = std::lower_bound(blobs.begin(), blobs.end(), wanted);
    if (found == blobs.end() || found->key != wanted.key ||
        found->bytes != wanted.bytes) {
      PARAMO_RETURN_IF_ERROR(CheckChunkSize(store, chunk));
    }
  }
  return absl::OkStatus();
}

absl::StatusOr<PendingMap> LoadPending(BlobStore& store) {
  PARAMO_ASSIGN_OR_RETURN(const auto blobs, store.List("pending"));
  PendingMap pending;
  for (const BlobInfo& blob : blobs) {
    const uint64_t id = IdIn(blob.key, 1);
    if (blob.key != PendingKey(id)) continue;
    const auto bytes = store.Get(blob.key, kPendingBytesMax);
    if (absl::IsNotFound(bytes.status())) continue;
    PARAMO_RETURN_IF_ERROR(bytes.status());
    // Without a start time, a damaged marker counts as abandoned.
    if (!pending[id].ParseFromString(*bytes)) pending[id].Clear();
  }
  return pending;
}

// Returns the cluster's readable manifests, newest first.
absl::StatusOr<std::vector<v1::Manifest>> ManifestsOf(BlobStore& store,
                                                      uint64_t cluster_id) {
  const SnapshotRepository repository(store);
  PARAMO_ASSIGN_OR_RETURN(const auto names, repository.Names());
  std::vector<v1::Manifest> manifests;
  for (const std::string& name : names) {
    auto manifest = repository.Load(name);
    if (absl::IsUnavailable(manifest.status())) return manifest.status();
    if (manifest.ok() && manifest->cluster_id() == cluster_id) {
      manifests.push_back(*std::move(manifest));
    }
  }
  std::sort(manifests.begin(), manifests.end(),
            [](const v1::Manifest& a, const v1::Manifest& b) {
              return a.created_unix_ms() > b.created_unix_ms();
            });
  return manifests;
}

// Deletes the chunks that neither a manifest nor a pending snapshot needs.
class GarbageCollector {
 public:
  GarbageCollector(BlobStore& store, absl::Time now)
      : store_(store), now_(now) {}

  // Returns the bytes freed.
  absl::StatusOr<uint64_t> Run() {
    PARAMO_ASSIGN_OR_RETURN(const auto candidates, store_.List("chunks"));
    // A reference moves from a parent's manifest to a pending marker and on to
    // the child's manifest, so the three are read in that order.
    PARAMO_RETURN_IF_ERROR(MarkCommitted());
    PARAMO_RETURN_IF_ERROR(MarkPending());
    PARAMO_RETURN_IF_ERROR(MarkCommitted());
    uint64_t freed = 0;
    for (const BlobInfo& blob : candidates) {
      const Chunk chunk = {.snapshot_id = IdIn(blob.key, 1),
                           .id = IdIn(blob.key, 2)};
      if (chunk.key() != blob.key || needed_.contains(blob.key) ||
          pinned_.contains(chunk.snapshot_id)) {
        continue;
      }
      PARAMO_RETURN_IF_ERROR(store_.Delete(blob.key));
      freed += blob.bytes;
      swept_.insert(chunk.snapshot_id);
    }
    for (uint64_t id : swept_) {
      // Optional, because it needs additional permissions on S3.
      store_.DiscardUncommitted(ChunkFolder(id)).IgnoreError();
    }
    return freed;
  }

 private:
  absl::Status MarkCommitted() {
    const SnapshotRepository repository(store_);
    PARAMO_ASSIGN_OR_RETURN(const auto names, repository.Names());
    for (const std::string& name : names) {
      const auto manifest = repository.Load(name);
      if (absl::IsNotFound(manifest.status())) continue;
      PARAMO_RETURN_IF_ERROR(Annotate(
          manifest.status(), absl::StrCat("no space is freed until snapshot ",
                                          name, " is readable or deleted")));
      for (const Chunk& chunk : AllChunks(*manifest)) {
        needed_.insert(chunk.key());
      }
    }
    return absl::OkStatus();
  }

  absl::Status MarkPending() {
    PARAMO_ASSIGN_OR_RETURN(const PendingMap all, LoadPending(store_));
    for (const auto& [id, pending] : all) {
      if (now_ - absl::FromUnixMillis(pending.started_unix_ms()) >
          kAbandonedAfter) {
        PARAMO_RETURN_IF_ERROR(store_.Delete(PendingKey(id)));
        swept_.insert(id);
      } else {
        pinned_.insert(pending.snapshot_ids().begin(),
                       pending.snapshot_ids().end());
      }
    }
    return absl::OkStatus();
  }

  BlobStore& store_;
  const absl::Time now_;
  std::set<std::string> needed_;  // chunk keys
  std::set<uint64_t> pinned_;     // snapshot ids
  std::set<uint64_t> swept_;      // snapshot ids
};

absl::Status WritePending(BlobStore& store,
                          const SnapshotRepository::BeginOptions& options,
                          const std::optional<v1::Manifest>& parent) {
  std::set<uint64_t> ids = {options.id};
  if (parent) {
    for (const Chunk& chunk : AllChunks(*parent)) ids.insert(chunk.snapshot_id);
  }
  v1::PendingSnapshot pending;
  pending.set_cluster_id(options.cluster_id);
  pending.set_started_unix_ms(absl::ToUnixMillis(options.now));
  for (uint64_t id : ids) pending.add_snapshot_ids(id);
  return store.Put(PendingKey(options.id), pending.SerializeAsString());
}

absl::Status CheckPending(BlobStore& store, const v1::Manifest& manifest) {
  absl::Status status = store.Size(PendingKey(manifest.id())).status();
  if (!absl::IsNotFound(status)) return status;
  return absl::AbortedError(absl::StrCat("snapshot ", manifest.name(),
                                         " was aborted by another process"));
}

}  // namespace

absl::StatusOr<std::vector<std::string>> SnapshotRepository::Names() const {
  PARAMO_ASSIGN_OR_RETURN(const auto blobs, store_.List("manifests"));
  std::vector<std::string> names;
  for (const BlobInfo& blob : blobs) {
    absl::string_view name = absl::StripPrefix(blob.key, "manifests/");
    if (absl::ConsumeSuffix(&name, ".manifest") &&
        CheckSnapshotName(name).ok()) {
      names.emplace_back(name);
    }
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

absl::StatusOr<std::optional<v1::Manifest>> SnapshotRepository::Begin(
    const BeginOptions& options) const {
  PARAMO_RETURN_IF_ERROR(CheckSnapshotName(options.name));
  std::optional<v1::Manifest> parent;
  // The directory of a new store does not exist yet.
  if (const auto names = Names(); !absl::IsNotFound(names.status())) {
    PARAMO_RETURN_IF_ERROR(names.status());
    if (std::binary_search(names->begin(), names->end(), options.name)) {
      return NameTaken(store_, options.name);
    }
    PARAMO_ASSIGN_OR_RETURN(PendingMap unfinished, LoadPending(store_));
    PARAMO_ASSIGN_OR_RETURN(auto manifests,
                            ManifestsOf(store_, options.cluster_id));
    // A paused writer would withdraw its manifest if its marker disappeared.
    for (const v1::Manifest& done : manifests) unfinished.erase(done.id());
    for (const auto& [id, pending] : unfinished) {
      // A failed cleanup must not prevent a new snapshot.
      if (pending.cluster_id() == options.cluster_id) {
        Abort(id, options.now).IgnoreError();
      }
    }
    if (options.incremental && !manifests.empty()) {
      parent = std::move(manifests.front());
    }
  }
  PARAMO_RETURN_IF_ERROR(WritePending(store_, options, parent));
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
  const std::string bytes = EncodeManifest(manifest);
  PARAMO_RETURN_IF_ERROR(DecodeManifest(bytes).status());
  PARAMO_RETURN_IF_ERROR(CheckPending(store_, manifest));
  const absl::Status present = CheckChunkSizes(store_, manifest);
  if (absl::IsDataLoss(present)) {
    return absl::FailedPreconditionError(absl::StrCat(
        present.message(),
        "; the coordinator and all servers must see the same store, so use a "
        "shared file system or S3"));
  }
  PARAMO_RETURN_IF_ERROR(present);
  const std::string key = ManifestKey(manifest.name());
  const absl::Status written = store_.Put(key, bytes);
  if (absl::IsAlreadyExists(written)) return NameTaken(store_, manifest.name());
  PARAMO_RETURN_IF_ERROR(written);
  // A process that removed the marker meanwhile may be deleting the chunks.
  absl::Status pending = CheckPending(store_, manifest);
  if (absl::IsAborted(pending)) PARAMO_RETURN_IF_ERROR(store_.Delete(key));
  // A marker that stays expires like an abandoned one.
  if (pending.ok()) store_.Delete(PendingKey(manifest.id())).IgnoreError();
  return pending;
}

absl::Status SnapshotRepository::Abort(uint64_t id, absl::Time now) const {
  PARAMO_RETURN_IF_ERROR(store_.Delete(PendingKey(id)));
  store_.DiscardUncommitted(ChunkFolder(id)).IgnoreError();
  return GarbageCollector(store_, now).Run().status();
}

absl::StatusOr<uint64_t> SnapshotRepository::Delete(const std::string& name,
                                                    absl::Time now) const {
  PARAMO_RETURN_IF_ERROR(CheckSnapshotName(name));
  PARAMO_ASSIGN_OR_RETURN(const auto names, Names());
  if (!std::binary_search(names.begin(), names.end(), name)) {
    return NoSuchSnapshot(store_, name);
  }
  PARAMO_RETURN_IF_ERROR(store_.Delete(ManifestKey(name)));
  auto freed = GarbageCollector(store_, now).Run();
  PARAMO_RETURN_IF_ERROR(Annotate(
      freed.status(),
      absl::StrCat("snapshot ", name, " was deleted, but its chunks remain")));
  return freed;
}

absl::Status SnapshotRepository::Retain(uint64_t cluster_id,
                                        const std::string& schedule,
                                        size_t keep, absl::Time now) const {
  if (keep == 0 || schedule.empty()) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const auto manifests,
                          ManifestsOf(store_, cluster_id));
  size_t seen = 0;
  for (const v1::Manifest& manifest : manifests) {
    if (manifest.schedule() == schedule && ++seen > keep) {
      PARAMO_RETURN_IF_ERROR(store_.Delete(ManifestKey(manifest.name())));
    }
  }
  return GarbageCollector(store_, now).Run().status();
}

}  // namespace paramo
