// Copies a snapshot from one store to another.
#include "client/snapshot/copy.h"

#include "client/snapshot/results.h"
#include "common/base/status.h"
#include "common/routing/erasure_log.h"
#include "common/snapshot/erasures/run_source.h"
#include "common/snapshot/repository.h"
#include "paramo/snapshot.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo {
namespace {

class ChunkCopier {
 public:
  ChunkCopier(BlobStore& from, BlobStore& to, const ProgressCallback& callback)
      : from_(from), to_(to), callback_(callback) {}

  absl::Status CopyAll(const std::vector<Chunk>& chunks) {
    for (const Chunk& chunk : chunks) {
      progress_.total += chunk.records * chunk.record_bytes;
    }
    for (const Chunk& chunk : chunks) {
      PARAMO_RETURN_IF_ERROR(CopyOne(chunk));
      finished_bytes_ = progress_.done;
    }
    return absl::OkStatus();
  }

  uint64_t bytes_written() const { return progress_.bytes_written; }

 private:
  absl::Status CopyOne(const Chunk& chunk) {
    absl::Status present = to_.Size(chunk.key()).status();
    if (present.ok()) {
      absl::Status intact = Verify(to_, chunk);
      if (!absl::IsDataLoss(intact)) return intact;
      // Even a damaged file is kept unless there is a good one to replace it.
      PARAMO_RETURN_IF_ERROR(Verify(from_, chunk));
      PARAMO_RETURN_IF_ERROR(to_.Delete(chunk.key()));
    } else if (!absl::IsNotFound(present)) {
      return present;
    }
    absl::Status copied = RetryBlobConflicts([&] {
      progress_.done = finished_bytes_;
      return CopyChunk(from_, to_, chunk, [this](absl::string_view block) {
        return Advance(block);
      });
    });
    // A concurrent copy was faster.
    if (absl::IsAlreadyExists(copied)) return Verify(to_, chunk);
    progress_.bytes_written += chunk.file_bytes();
    return copied;
  }

  absl::Status Verify(BlobStore& store, const Chunk& chunk) {
    progress_.done = finished_bytes_;
    return ReadChunk(store, chunk, [this](absl::string_view block) {
      return Advance(block);
    });
  }

  absl::Status Advance(absl::string_view block) {
    progress_.done += block.size();
    if (!callback_ || callback_(progress_)) return absl::OkStatus();
    return absl::CancelledError("cancelled while copying");
  }

  BlobStore& from_;
  BlobStore& to_;
  const ProgressCallback& callback_;
  SnapshotProgress progress_ = {.phase = "copying"};
  uint64_t finished_bytes_ = 0;  // of the chunks before the current one
};

absl::Status CopyErasureLogs(BlobStore& from, BlobStore& to,
                             const v1::Manifest& manifest) {
  erasure::StoreRuns source(from);
  erasure::StoreRuns target(to);
  PARAMO_RETURN_IF_ERROR(source.Refresh());
  for (const v1::ManifestTable& table : manifest.tables()) {
    for (const std::string& log : ListErasureLogs(table.spec().name())) {
      if (!source.files().contains(log)) continue;
      PARAMO_RETURN_IF_ERROR(target.CopyFrom(source, log));
    }
  }
  return absl::OkStatus();
}

absl::StatusOr<uint64_t> Copy(const std::string& name, const std::string& url,
                              const CopySnapshotOptions& options) {
  const std::string& new_name =
      options.new_name.empty() ? name : options.new_name;
  PARAMO_RETURN_IF_ERROR(CheckSnapshotName(new_name));
  PARAMO_ASSIGN_OR_RETURN(const auto from, OpenBlobStore(url));
  PARAMO_ASSIGN_OR_RETURN(const auto to, OpenBlobStore(options.to));
  PARAMO_ASSIGN_OR_RETURN(v1::Manifest manifest,
                          SnapshotRepository(*from).Load(name));
  manifest.set_name(new_name);
  return client::CopySnapshotFiles(*from, *to, manifest, {}, options.progress);
}

}  // namespace

absl::StatusOr<uint64_t> client::CopySnapshotFiles(
    BlobStore& from, BlobStore& to, const v1::Manifest& manifest,
    const std::set<std::string>& verified, const ProgressCallback& progress) {
  ChunkCopier copier(from, to, progress);
  const auto copy_chunks = [&] {
    std::vector<Chunk> chunks = AllChunks(manifest);
    std::erase_if(chunks, [&](const Chunk& chunk) {
      return verified.contains(chunk.key()) && CheckChunkSize(to, chunk).ok();
    });
    PARAMO_RETURN_IF_ERROR(copier.CopyAll(chunks));
    return CopyErasureLogs(from, to, manifest);
  };
  PARAMO_RETURN_IF_ERROR(
      SnapshotRepository(to).AddCopy(manifest, ReadHostDate(), copy_chunks));
  return copier.bytes_written();
}

inline namespace sdk {

Result<uint64_t> CopySnapshot(const std::string& name, const std::string& url,
                              const CopySnapshotOptions& options) {
  return client::SnapshotResult("copy", Copy(name, url, options));
}

}  // namespace sdk
}  // namespace paramo
