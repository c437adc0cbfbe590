#include "common/versions/registry.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "common/snapshot/repository.h"
#include "common/snapshot/store_layout.h"
#include "common/versions/archive.h"
#include "common/versions/registry_file.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo::versions {
namespace {

constexpr uint64_t kFilesKept = 16;
constexpr size_t kCommitIdsKept = 256;
constexpr int kRacesMax = 200;
constexpr absl::Duration kBackoffStep = absl::Milliseconds(2);
constexpr char kProbeKey[] = "registry/probe";

std::string RegistryKey(uint64_t sequence) {
  return absl::StrCat("registry/", absl::Hex(sequence, absl::kZeroPad16));
}

// The newest file.
struct Head {
  std::vector<uint64_t> listed;  // sequence numbers, ascending
  RegistryFile file;
  uint64_t bytes = 0;

  uint64_t sequence() const { return listed.empty() ? 0 : listed.back(); }
};

absl::Status TooManyRaces(const BlobStore& store) {
  return absl::AbortedError(absl::StrCat(
      "other writers keep changing ", store.UrlOf("registry"), "; try again"));
}

// A sequence number is used again after an operator deletes files, so the cache
// also goes by the file's size and tag.
absl::StatusOr<RegistryFile> ReadRegistryFile(BlobStore& store,
                                              const BlobInfo& blob,
                                              RegistryCache::Extent extent,
                                              RegistryCache* cache) {
  const std::string url = store.UrlOf(blob.key);
  const std::string identity =
      absl::StrCat(url, " ", blob.bytes, " ", blob.tag);
  const bool is_cached = cache != nullptr && !blob.tag.empty();
  if (is_cached) {
    if (const auto kept = cache->Find(identity, extent)) return *kept;
  }
  absl::StatusOr<RegistryFile> file;
  if (extent == RegistryCache::kFull) {
    file = ReadRegistryFile(store, blob, RegistryCache::kRecent, cache);
    PARAMO_RETURN_IF_ERROR(file.status());
    PARAMO_RETURN_IF_ERROR(AddArchived(store, *file));
  } else {
    PARAMO_ASSIGN_OR_RETURN(const std::string bytes,
                            store.Get(blob.key, kRegistryBytesMax));
    file = DecodeRegistryFile(bytes);
    PARAMO_RETURN_IF_ERROR(Annotate(file.status(), url));
    if (file->is_page) return absl::DataLossError(url + " is not a registry");
    if (!file->index) {
      PARAMO_RETURN_IF_ERROR(FindArchive(store, IdInKey(blob.key, 1), *file));
    }
  }
  if (is_cached) cache->Keep(identity, extent, *file);
  return file;
}

// A file of the archive is missing although the registry has not changed.
absl::Status ArchiveDamaged(const absl::Status& missing) {
  return absl::DataLossError(absl::StrCat(
      "the registry's archive is incomplete: ", missing.message()));
}

absl::StatusOr<Head> FetchHead(BlobStore& store, RegistryCache::Extent extent,
                               RegistryCache* cache = nullptr) {
  std::string missed;  // the newest file when the last read failed
  for (int race = 0; race < kRacesMax; ++race) {
    Head head;
    const auto blobs = store.List("registry");
    // The directory of a new store does not exist yet.
    if (absl::IsNotFound(blobs.status())) return head;
    PARAMO_RETURN_IF_ERROR(blobs.status());
    const BlobInfo* newest = nullptr;
    for (const BlobInfo& blob : *blobs) {
      const uint64_t sequence = IdInKey(blob.key, 1);
      if (blob.key != RegistryKey(sequence)) continue;
      head.listed.push_back(sequence);
      newest = &blob;
    }
    if (newest == nullptr) return head;
    auto file = ReadRegistryFile(store, *newest, extent, cache);
    if (absl::IsNotFound(file.status())) {
      if (std::exchange(missed, newest->key) != newest->key) continue;
      return ArchiveDamaged(file.status());
    }
    head.bytes = newest->bytes;
    PARAMO_RETURN_IF_ERROR(file.status());
    head.file = *std::move(file);
    return head;
  }
  return TooManyRaces(store);
}

// Returns whether `bytes` became the successor of `head`. The result of the Put
// does not tell: a stalled writer can create a file that was deleted, and a
// repeated upload can find its own file.
absl::StatusOr<bool> TryCommit(BlobStore& store, const Head& head, uint64_t id,
                               const std::string& bytes) {
  const absl::Status put = store.Put(RegistryKey(head.sequence() + 1), bytes);
  if (!absl::IsAlreadyExists(put)) PARAMO_RETURN_IF_ERROR(put);
  PARAMO_ASSIGN_OR_RETURN(const Head now,
                          FetchHead(store, RegistryCache::kRecent));
  if (!std::ranges::contains(now.file.commits, id)) {
    if (now.sequence() <= head.sequence() + kCommitIdsKept) return false;
    return absl::UnavailableError("this process stalled for too many changes");
  }
  for (const uint64_t old : now.listed) {
    if (old + kFilesKept > now.sequence()) break;
    store.Delete(RegistryKey(old)).IgnoreError();  // the next writer repeats it
  }
  return true;
}

}  // namespace

absl::StatusOr<std::string> Registry::UrlOf(absl::string_view url,
                                            absl::string_view model) {
  if (model.empty()) {
    return absl::InvalidArgumentError("the model's name is empty");
  }
  PARAMO_ASSIGN_OR_RETURN(const std::string root, NormalizeStoreUrl(url));
  const uint64_t hash = HashBytes64(model.data(), model.size());
  return NormalizeStoreUrl(
      CheckSnapshotName(model).ok()
          ? absl::StrCat(root, "/models/", model)
          : absl::StrCat(root, "/models/_", absl::Hex(hash, absl::kZeroPad16)));
}

absl::StatusOr<Registry> Registry::Open(absl::string_view url,
                                        absl::string_view model,
                                        std::shared_ptr<RegistryCache> cache) {
  PARAMO_ASSIGN_OR_RETURN(const std::string own, UrlOf(url, model));
  PARAMO_ASSIGN_OR_RETURN(auto store, OpenBlobStore(own));
  return Registry(std::move(store), std::move(cache));
}

Registry::Registry(std::unique_ptr<BlobStore> store,
                   std::shared_ptr<RegistryCache> cache)
    : store_(std::move(store)),
      cache_(cache ? std::move(cache) : std::make_shared<RegistryCache>()) {}

absl::StatusOr<VersionList> Registry::Fetch() const {
  PARAMO_ASSIGN_OR_RETURN(
      Head head, FetchHead(*store_, RegistryCache::kFull, cache_.get()));
  return std::move(head.file.list);
}

absl::StatusOr<VersionList> Registry::FetchRecent() const {
  PARAMO_ASSIGN_OR_RETURN(
      Head head, FetchHead(*store_, RegistryCache::kRecent, cache_.get()));
  return std::move(head.file.list);
}

absl::StatusOr<VersionList> Registry::FetchFor(
    absl::string_view reference) const {
  absl::StatusOr<VersionList> recent = FetchRecent();
  return recent.ok() && recent->MayLack(reference) ? Fetch() : recent;
}

absl::StatusOr<Registry::Usage> Registry::FetchUsage() const {
  PARAMO_ASSIGN_OR_RETURN(const Head head,
                          FetchHead(*store_, RegistryCache::kRecent));
  return Usage{.versions = head.file.list.count(), .bytes = head.bytes};
}

absl::StatusOr<Version> Registry::Resolve(absl::string_view reference) const {
  PARAMO_ASSIGN_OR_RETURN(const VersionList list, FetchFor(reference));
  absl::StatusOr<Version> version = list.Find(reference);
  PARAMO_RETURN_IF_ERROR(Annotate(version.status(), store_->url()));
  return version;
}

absl::StatusOr<v1::Manifest> Registry::LoadManifest(
    const Version& version) const {
  auto manifest = SnapshotRepository(*store_).Load(version.snapshot);
  PARAMO_RETURN_IF_ERROR(
      Annotate(manifest.status(), absl::StrCat("version ", version.number)));
  if (manifest->id() == version.snapshot_id) return manifest;
  return absl::DataLossError(
      absl::StrCat(store_->UrlOf(ManifestKey(version.snapshot)),
                   " is not the snapshot of version ", version.number));
}

absl::Status Registry::CheckCanAdd() const {
  PARAMO_ASSIGN_OR_RETURN(VersionList trial, FetchRecent());
  PARAMO_RETURN_IF_ERROR(trial.Add({}).status());
  return store_->CheckConditionalWrites(kProbeKey);
}

absl::StatusOr<VersionList> Registry::Update(Change change) const {
  return Update(change, [](const VersionList&) { return true; });
}

absl::StatusOr<VersionList> Registry::Update(Change change,
                                             NeedsAll needs_all) const {
  for (int race = 1; race <= kRacesMax; ++race) {
    PARAMO_ASSIGN_OR_RETURN(Head head,
                            FetchHead(*store_, RegistryCache::kRecent));
    const bool is_full = needs_all(head.file.list);
    if (is_full && head.file.index != "") {
      PARAMO_ASSIGN_OR_RETURN(head, FetchHead(*store_, RegistryCache::kFull));
    }
    PARAMO_RETURN_IF_ERROR(Annotate(change(head.file.list), store_->url()));
    VersionList changed = head.file.list;
    std::vector<uint64_t>& commits = head.file.commits;
    if (commits.size() >= kCommitIdsKept) commits.erase(commits.begin());
    const uint64_t id = commits.emplace_back(MakeRandomId());
    ArchiveWriter archive(*store_, head.sequence() + 1, id);
    const absl::Status archived = archive.Archive(is_full, head.file);
    if (absl::IsNotFound(archived)) {
      archive.OnLost();
      // It fails unless later changes have deleted the file.
      PARAMO_RETURN_IF_ERROR(FetchHead(*store_, RegistryCache::kFull).status());
      continue;
    }
    PARAMO_RETURN_IF_ERROR(archived);
    const std::string bytes = EncodeRegistryFile(head.file);
    if (bytes.size() > kRegistryBytesMax) {
      return absl::ResourceExhaustedError(
          absl::StrCat("the registry would exceed ", kRegistryBytesMax >> 20U,
                       " MiB; delete old versions with `paramo model prune`"));
    }
    if (race == 1) {
      PARAMO_RETURN_IF_ERROR(store_->CheckConditionalWrites(kProbeKey));
    }
    const absl::StatusOr<bool> won = TryCommit(*store_, head, id, bytes);
    if (absl::IsUnavailable(won.status())) {
      return Annotate(won.status(),
                      "the change may have taken effect; see `paramo model "
                      "versions`");
    }
    PARAMO_RETURN_IF_ERROR(won.status());
    if (*won) {
      archive.OnCommitted();
      return changed;
    }
    archive.OnLost();
    absl::SleepFor(kBackoffStep * static_cast<int>(id % (race + 1)));
  }
  return TooManyRaces(*store_);
}

}  // namespace paramo::versions
