// Makes a table equal to a snapshot's by writing only the rows that differ.
// See docs/internals/restore.md.
#include <algorithm>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "client/core/core.h"
#include "client/core/key_lister.h"
#include "client/snapshot/chunk_pool.h"
#include "client/snapshot/cluster_date.h"
#include "client/snapshot/erased_rows.h"
#include "client/snapshot/final_rows.h"
#include "client/snapshot/results.h"
#include "client/snapshot/row_merger.h"
#include "client/snapshot/snapshot_reader.h"
#include "common/base/mutex.h"
#include "common/base/status.h"
#include "common/snapshot/repository.h"
#include "paramo/checkpoint.h"
#include "paramo/v1/manifest.pb.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo::client {
namespace {

// Comparing so many bytes takes about as long as a probe.
constexpr uint64_t kProbedBytesMin = uint64_t{8} << 20;
constexpr size_t kDiscardedBytesMax = size_t{4} << 20;  // in one request

absl::Status CheckLoadable(const TableSpec& saved, const TableSpec& target,
                           RowPart part) {
  if (saved.dim != target.dim || !saved.shape.empty()) {
    return absl::InvalidArgumentError(absl::StrCat(
        "the saved table ", saved.name, " has rows of width ", saved.dim,
        ", but table ", target.name, " has width ", target.dim));
  }
  const auto is_same = [](const Slot& a, const Slot& b) {
    return a.name == b.name && a.floats == b.floats;
  };
  if (part == RowPart::kValues ||
      std::ranges::equal(SlotsOf(saved), SlotsOf(target), is_same)) {
    return absl::OkStatus();
  }
  return absl::InvalidArgumentError(absl::StrCat(
      "the saved table ", saved.name, " has the moments of ", saved.rule.name,
      ", but table ", target.name, " has the rule ", target.rule.name,
      "; load only the weights"));
}

bool HaveSameChunks(const v1::ManifestTable& a, const v1::ManifestTable& b) {
  return std::ranges::equal(AllChunks(a), AllChunks(b), {}, &Chunk::key,
                            &Chunk::key);
}

// A snapshot of an unchanged table lists the files of its parent and no others.
// The probe stops at the first byte that it writes. After any failure, the
// caller compares the rows instead.
bool ProbeUnchanged(Cluster& cluster, BlobStore& store,
                    const v1::ManifestTable& saved, const Table& target,
                    const std::string& probe, Date now) {
  const auto is_empty = [](const SnapshotProgress& now) {
    return now.bytes_written == 0 && now.attempt <= 1;
  };
  const auto created =
      CreateSnapshot(cluster, probe, store.url(),
                     {.tables = {target.name()}, .progress = is_empty});
  if (!created.ok()) return false;
  SnapshotRepository repository(store);
  const auto manifest = repository.Load(probe);
  repository.Delete(probe, now).IgnoreError();
  return manifest.ok() && manifest->tables_size() == 1 &&
         HaveSameChunks(manifest->tables(0), saved);
}

// Also verifies every file.
absl::StatusOr<std::vector<uint64_t>> ReadSortedKeys(
    BlobStore& store, const v1::ManifestTable& saved, const RowMerger& merger,
    const ErasedKeySet& erased, const ProgressCallback& progress) {
  Mutex mu;
  std::vector<uint64_t> keys;
  const auto add = [&](RowRecords records) {
    const MutexLock lock(mu);
    for (const char* record : records) {
      const uint64_t key = RecordHeader::Of(record).key;
      if (merger.Keeps(record) && !erased.Contains(key)) keys.push_back(key);
    }
    return absl::OkStatus();
  };
  PARAMO_RETURN_IF_ERROR(
      VisitFinalRows(store, saved, "verifying", progress, add));
  std::ranges::sort(keys);
  return keys;
}

size_t KeysPerRequest(const Table& target) {
  const size_t row_bytes =
      RowRecordBytes(target.dim(), SlotFloats(target.info().spec));
  return std::max<size_t>(kDiscardedBytesMax / row_bytes, 1);
}

// Fails if a full quota would refuse one of the keys.
absl::Status CheckQuotaTakesKeys(Cluster& cluster, const Table& target,
                                 std::span<const uint64_t> keys) {
  const size_t batch = KeysPerRequest(target);
  for (size_t at = 0; at < keys.size() && cluster.HasFullQuota(); at += batch) {
    const PushPart part(
        target, keys.subspan(at, std::min(batch, keys.size() - at)), {});
    PARAMO_RETURN_IF_ERROR(ToAbsl(cluster.CheckQuotasAsync({&part, 1}).get()));
  }
  return absl::OkStatus();
}

absl::Status DiscardOtherKeys(Cluster& cluster, const Table& target,
                              const std::vector<uint64_t>& saved,
                              RowMerger& merger) {
  const size_t batch = KeysPerRequest(target);
  KeyLister lister(cluster.core(), target, {.action = "load table"});
  while (!lister.done()) {
    std::vector<uint64_t> keys;
    PARAMO_RETURN_IF_ERROR(ToAbsl(lister.Next(keys)));
    std::erase_if(keys, [&](uint64_t key) {
      return std::ranges::binary_search(saved, key);
    });
    for (size_t at = 0; at < keys.size(); at += batch) {
      PARAMO_RETURN_IF_ERROR(merger.Discard(
          std::span(keys).subspan(at, std::min(batch, keys.size() - at))));
    }
  }
  return absl::OkStatus();
}

absl::StatusOr<bool> LoadRows(Cluster& cluster, const Table& target,
                              const std::string& name, const std::string& url,
                              const LoadRowsOptions& options) {
  PARAMO_ASSIGN_OR_RETURN(const auto store, OpenBlobStore(url));
  PARAMO_ASSIGN_OR_RETURN(const v1::Manifest manifest,
                          SnapshotRepository(*store).Load(name));
  PARAMO_ASSIGN_OR_RETURN(const v1::ManifestTable* saved,
                          FindTable(manifest, options.table));
  PARAMO_ASSIGN_OR_RETURN(const SnapshotInfo info, Summarize(manifest));
  const SnapshotInfo::TableEntry& entry = *std::ranges::find_if(
      info.tables, [&](const auto& x) { return x.spec.name == options.table; });
  const bool keeps_moments = options.part == RowPart::kValuesKeepingMoments;
  const RowPart part = keeps_moments ? RowPart::kValues : options.part;
  PARAMO_RETURN_IF_ERROR(CheckLoadable(entry.spec, target.info().spec, part));
  const bool is_own =
      manifest.cluster_id() == cluster.core().view().map()->cluster_id() &&
      saved->id() == target.info().id;
  PARAMO_ASSIGN_OR_RETURN(const Date date, FetchClusterDate(cluster));
  if (is_own && !options.probe.empty() && entry.bytes >= kProbedBytesMin &&
      ProbeUnchanged(cluster, *store, *saved, target, options.probe, date)) {
    return false;
  }
  ErasedRows erasures(cluster, *store, manifest, {}, /*accepts_gaps=*/false);
  const std::vector<TableAliases> names = {{options.table, target.name()}};
  PARAMO_ASSIGN_OR_RETURN(const auto sets, erasures.Fetch(names));
  const ErasedKeySet& erased = sets.front();
  v1::PublishRestoreRequest source;  // it renames nothing
  erasures.NameSource(names, source);
  if (!options.dry_run && !source.source_tables().empty()) {
    Core& core = cluster.core();
    PARAMO_RETURN_IF_ERROR(
        core.control().PublishRestore(source, core.Deadline({})).status());
  }
  const int64_t now = date.unix_seconds();
  const int64_t age = now - manifest.created_unix_ms() / 1000;
  RowMerger merger(
      target, {.part = part,
               .keeps_moments = keeps_moments,
               .dry_run = options.dry_run,
               .saved_admit_after = entry.spec.admit_after,
               .age_seconds = static_cast<uint32_t>(std::max<int64_t>(age, 0)),
               .now_seconds = static_cast<uint32_t>(now)});
  {  // Deleting first leaves room for the saved rows under max_rows.
    PARAMO_ASSIGN_OR_RETURN(
        const auto keys,
        ReadSortedKeys(*store, *saved, merger, erased, options.progress));
    PARAMO_RETURN_IF_ERROR(CheckQuotaTakesKeys(cluster, target, keys));
    // The caller learns of this phase before the table changes.
    PARAMO_RETURN_IF_ERROR(ReportProgress(
        options.progress, {.phase = "loading", .total = keys.size()}));
    PARAMO_RETURN_IF_ERROR(DiscardOtherKeys(cluster, target, keys, merger));
  }
  const auto merge = [&](RowRecords records) {
    std::vector<const char*> kept(records.begin(), records.end());
    std::erase_if(kept, [&](const char* record) {
      return erased.Contains(RecordHeader::Of(record).key);
    });
    return merger.Merge(kept);
  };
  PARAMO_RETURN_IF_ERROR(
      VisitFinalRows(*store, *saved, "loading", options.progress, merge));
  if (!options.dry_run) {
    // An erasure during the load may have preceded the writing of its rows.
    erasures.NoteLeftOut(sets);
    PARAMO_RETURN_IF_ERROR(erasures.Sweep(
        names, [&](size_t) -> absl::StatusOr<std::optional<Table>> {
          return target;
        }));
  }
  return merger.has_changed();
}

}  // namespace
}  // namespace paramo::client

namespace paramo {
inline namespace sdk {

Result<bool> LoadSnapshotRows(Cluster& cluster, const Table& target,
                              const std::string& name, const std::string& url,
                              const LoadRowsOptions& options) {
  return client::SnapshotResult(
      "restore", client::LoadRows(cluster, target, name, url, options));
}

Result<uint32_t> FetchRowDate(Cluster& cluster) {
  const auto fetch = [&]() -> absl::StatusOr<uint32_t> {
    PARAMO_ASSIGN_OR_RETURN(const Date now, client::FetchClusterDate(cluster));
    return now.unix_seconds();
  };
  return client::SnapshotResult("restore", fetch());
}

}  // namespace sdk
}  // namespace paramo
