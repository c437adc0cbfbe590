#include "common/snapshot/garbage_collector.h"

#include <algorithm>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/hash/crc32c.h"
#include "common/snapshot/repository.h"
#include "common/snapshot/store_layout.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo {
namespace {

constexpr absl::Duration kAbandonedAfter = absl::Hours(24);

// A note is an empty file STEM.SECONDS. It says when a collector first saw
// these files unreferenced; copying tools preserve the files' own times.
std::string NoteStem(uint64_t folder, const std::vector<BlobInfo>& blobs) {
  std::string listing;
  for (const BlobInfo& blob : blobs) {
    absl::StrAppend(&listing, blob.key, " ", blob.bytes, "\n");
  }
  return absl::StrCat(
      "unreferenced/", absl::Hex(folder, absl::kZeroPad16), "-",
      absl::Hex(Crc32c(listing.data(), listing.size()), absl::kZeroPad8));
}

std::string NoteKey(const std::string& stem, int64_t unix_seconds) {
  return absl::StrCat(stem, ".", unix_seconds);
}

// Returns the notes' times by stem.
absl::StatusOr<std::map<std::string, std::set<int64_t>>> LoadNotes(
    BlobStore& store) {
  PARAMO_ASSIGN_OR_RETURN(const auto blobs, store.List("unreferenced"));
  std::map<std::string, std::set<int64_t>> notes;
  for (const BlobInfo& blob : blobs) {
    const std::pair<std::string, std::string> parts =
        absl::StrSplit(blob.key, absl::MaxSplits('.', 1));
    int64_t seconds = 0;
    if (blob.bytes == 0 && absl::SimpleAtoi(parts.second, &seconds)) {
      notes[parts.first].insert(seconds);
    }
  }
  return notes;
}

}  // namespace

void GarbageCollector::Release(const v1::Manifest& deleted) {
  for (const Chunk& chunk : AllChunks(deleted)) {
    released_keys_.insert(chunk.key());
  }
}

absl::Status GarbageCollector::CheckManifests(BlobStore& store) {
  return GarbageCollector(store, Date()).MarkCommitted();
}

absl::StatusOr<uint64_t> GarbageCollector::Run() {
  PARAMO_ASSIGN_OR_RETURN(const auto candidates, store_.List("chunks"));
  // A reference moves from a parent's manifest to a pending marker and on to
  // the child's manifest, so the three are read in that order.
  PARAMO_RETURN_IF_ERROR(MarkCommitted());
  PARAMO_RETURN_IF_ERROR(MarkPending());
  PARAMO_RETURN_IF_ERROR(MarkCommitted());
  Folders unreferenced;
  for (const BlobInfo& blob : candidates) {
    const Chunk chunk = {.snapshot_id = IdInKey(blob.key, 1),
                         .id = IdInKey(blob.key, 2)};
    if (chunk.key() != blob.key || needed_keys_.contains(blob.key) ||
        needed_ids_.contains(chunk.snapshot_id)) {
      continue;
    }
    if (released_keys_.contains(blob.key) ||
        released_ids_.contains(chunk.snapshot_id)) {
      PARAMO_RETURN_IF_ERROR(Sweep(blob));
    } else {
      unreferenced[chunk.snapshot_id].push_back(blob);
    }
  }
  PARAMO_RETURN_IF_ERROR(SweepAfterGrace(unreferenced));
  for (const uint64_t id : swept_ids_) {
    // Optional, because it needs additional permissions on S3.
    store_.DiscardUncommitted(ChunkFolder(id)).IgnoreError();
  }
  return freed_bytes_;
}

absl::Duration GarbageCollector::AgeOf(absl::Time time) const {
  if (now_.agreed) return now_.time - time;
  return std::min(now_.time, newest_snapshot_) - time;
}

absl::Status GarbageCollector::MarkCommitted() {
  PARAMO_ASSIGN_OR_RETURN(const auto blobs, store_.ListAll("manifests"));
  for (const BlobInfo& blob : blobs) {
    const std::optional<std::string> name = SnapshotNameOf(blob.key);
    if (!name) {
      if (blob.bytes == 0) continue;  // it cannot refer to a chunk
      return absl::FailedPreconditionError(absl::StrCat(
          "no space is freed while ", Printable(store_.UrlOf(blob.key), 1000),
          " exists, because it may be a manifest; rename it to NAME.manifest "
          "or move it out of that folder"));
    }
    const auto manifest = SnapshotRepository(store_).Load(*name);
    if (absl::IsNotFound(manifest.status())) continue;
    PARAMO_RETURN_IF_ERROR(Annotate(
        manifest.status(), absl::StrCat("no space is freed until snapshot ",
                                        *name, " is readable or deleted")));
    newest_snapshot_ = std::max(
        newest_snapshot_, absl::FromUnixMillis(manifest->created_unix_ms()));
    for (const Chunk& chunk : AllChunks(*manifest)) {
      needed_keys_.insert(chunk.key());
    }
  }
  return absl::OkStatus();
}

absl::Status GarbageCollector::MarkPending() {
  PARAMO_ASSIGN_OR_RETURN(const auto all, LoadPending(store_));
  for (const auto& [id, pending] : all) {
    const absl::Time started = absl::FromUnixMillis(pending.started_unix_ms());
    if (pending.started_unix_ms() != 0 && AgeOf(started) <= kAbandonedAfter) {
      needed_ids_.insert(pending.snapshot_ids().begin(),
                         pending.snapshot_ids().end());
      continue;
    }
    PARAMO_RETURN_IF_ERROR(store_.Delete(PendingKey(id)));
    // A damaged marker has no start time, so its chunks get the grace period.
    if (pending.started_unix_ms() == 0) continue;
    released_ids_.insert(id);
    swept_ids_.insert(id);
  }
  return absl::OkStatus();
}

absl::Status GarbageCollector::SweepAfterGrace(const Folders& unreferenced) {
  PARAMO_ASSIGN_OR_RETURN(auto notes, LoadNotes(store_));
  for (const auto& [folder, blobs] : unreferenced) {
    const std::string stem = NoteStem(folder, blobs);
    std::set<int64_t>& times = notes[stem];
    if (times.empty()) {
      // A note from a host that is behind would shorten the grace period.
      if (!now_.agreed && now_.time < newest_snapshot_) continue;
      // If the store is full, a later collection starts the grace period.
      store_.Put(NoteKey(stem, now_.unix_seconds()), "").IgnoreError();
    } else if (AgeOf(absl::FromUnixSeconds(*times.rbegin())) <=
               kUnreferencedGrace) {
      times.erase(*times.rbegin());
    } else {
      for (const BlobInfo& blob : blobs) PARAMO_RETURN_IF_ERROR(Sweep(blob));
    }
  }
  // The notes that remain in the map are obsolete.
  for (const auto& [stem, times] : notes) {
    for (const int64_t time : times) {
      PARAMO_RETURN_IF_ERROR(store_.Delete(NoteKey(stem, time)));
    }
  }
  return absl::OkStatus();
}

absl::Status GarbageCollector::Sweep(const BlobInfo& blob) {
  PARAMO_RETURN_IF_ERROR(store_.Delete(blob.key));
  freed_bytes_ += blob.bytes;
  swept_ids_.insert(IdInKey(blob.key, 1));
  return absl::OkStatus();
}

}  // namespace paramo
