#include "server/service/storage/purge.h"

#include <filesystem>
#include <map>
#include <memory>
#include <set>
#include <system_error>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "common/base/status.h"
#include "paramo/v1/admin.pb.h"
#include "server/service/run_on.h"

namespace paramo {
namespace {

constexpr absl::Duration kPurgePause = absl::Milliseconds(20);

absl::StatusOr<bool> IsFileGone(const std::string& path) {
  std::error_code error;
  const bool exists = std::filesystem::exists(path, error);
  if (error) return ErrnoStatus(error.value(), "looking for " + path);
  return !exists;
}

absl::StatusOr<std::vector<std::string>> ListSetAsideDatabases(
    const std::string& data_dir) {
  std::vector<std::string> paths;
  std::error_code error;
  for (std::filesystem::directory_iterator entry(data_dir, error), end;
       !error && entry != end; entry.increment(error)) {
    if (absl::StartsWith(entry->path().filename().string(), "rows.damaged-")) {
      paths.push_back(entry->path().string());
    }
  }
  if (error) return ErrnoStatus(error.value(), "listing " + data_dir);
  return paths;
}

}  // namespace

Purge::Purge(const Context& context)
    : context_(context),
      rows_(context.storage.rows()),
      limits_{
          .may_write = [disk = context.storage.disk()](
                           uint64_t bytes) { return disk->MayMerge(bytes); },
          .cancelled = &context.cancelled} {}

absl::StatusOr<std::vector<std::string>> Purge::Run() {
  PARAMO_RETURN_IF_ERROR(AwaitShards());
  PARAMO_RETURN_IF_ERROR(PurgeLog());
  PARAMO_RETURN_IF_ERROR(MergeTable());
  PARAMO_RETURN_IF_ERROR(ReplaceFiles());
  PARAMO_RETURN_IF_ERROR(CompactStates());
  PARAMO_RETURN_IF_ERROR(
      PosixLogDisk().SyncDirectory(context_.data_dir + "/rows"));
  return ListSetAsideDatabases(context_.data_dir);
}

absl::Status Purge::AwaitShards() {
  for (Shard* shard : context_.storage.shards().shards()) {
    const v1::PurgeRequest::Position& position =
        context_.request.shards(static_cast<int>(shard->id()));
    const auto is_current = [&]() -> absl::StatusOr<bool> {
      bool current = false;
      bool conflicts = false;
      RunOn(*shard, [&] {
        conflicts = shard->replica().conflicts();
        current = !conflicts && shard->CatchUpOrDiscard(
                                    position.epoch(), position.history(),
                                    position.lsn(), context_.discards_copies);
      });
      if (conflicts) {
        return absl::FailedPreconditionError(
            absl::StrCat("it keeps a conflicting copy of shard ", shard->id(),
                         "; see `paramo status`"));
      }
      return current;
    };
    PARAMO_RETURN_IF_ERROR(
        Until(absl::StrCat("waiting for its replica of shard ", shard->id(),
                           " to catch up"),
              is_current));
  }
  return absl::OkStatus();
}

// A record is released only when the store has its effect, so afterwards the
// store has the deletions.
absl::Status Purge::PurgeLog() {
  Log& log = context_.storage.log()->log();
  const auto is_purged = [&]() -> absl::StatusOr<bool> {
    if (log.IsPurged()) return true;
    context_.storage.write_behind().RequestPass();
    return false;
  };
  absl::Status status = log.BeginPurge();
  if (status.ok()) {
    status = Until("waiting until flushes and peers no longer need its log",
                   is_purged);
  }
  status.Update(log.EndPurge());
  return status;
}

// The merge of all runs drops the deleted rows and their tombstones. It is
// discarded if sweeps replace all its inputs meanwhile.
absl::Status Purge::MergeTable() {
  const TableId table = context_.request.table();
  for (const Shard* shard : context_.storage.shards().shards()) {
    const TableShardId id = {shard->id(), table};
    const uint64_t newest = rows_.Runs(table, id.first)->newest_sequence();
    const auto is_chosen = [&](TableShardId of, const paramo::Run&) {
      return of == id;
    };
    const auto merge = [&]() -> absl::StatusOr<bool> {
      PARAMO_ASSIGN_OR_RETURN(const bool tried,
                              rows_.Rewrite(is_chosen, limits_));
      const std::shared_ptr<const RunSet> set = rows_.Runs(table, id.first);
      return tried && (set->runs.empty() || set->runs[0].sequence >= newest);
    };
    PARAMO_RETURN_IF_ERROR(
        Until(absl::StrCat("rewriting shard ", id.first), merge));
  }
  return absl::OkStatus();
}

// A file stays as long as one of its runs is in use, and nothing records whose
// rows its other pages hold.
absl::Status Purge::ReplaceFiles() {
  const std::vector<PageStore::FileInfo> files = rows_.pages().ListFiles();
  std::map<uint64_t, uint64_t> pages_in_use;
  for (const RunExtent& run : rows_.ListRuns()) {
    pages_in_use[run.file] += run.pages;
  }
  for (const PageStore::FileInfo& file : files) {
    if (file.id == 0 || pages_in_use[file.id] == file.pages) continue;
    const auto is_chosen = [&](TableShardId, const paramo::Run& run) {
      return run.extent.file == file.id;
    };
    const auto replace = [&]() -> absl::StatusOr<bool> {
      PARAMO_RETURN_IF_ERROR(rows_.Rewrite(is_chosen, limits_).status());
      return IsFileGone(file.path);
    };
    PARAMO_RETURN_IF_ERROR(Until(
        absl::StrCat("replacing ", file.path,
                     ", which a snapshot, a scan or a copy may be reading"),
        replace));
  }
  return absl::OkStatus();
}

// RocksDB deletes files in the background, so this ends by waiting for all
// files that the database no longer names, those of pages included.
absl::Status Purge::CompactStates() {
  PARAMO_RETURN_IF_ERROR(rows_.CompactStates());
  std::set<std::filesystem::path> unused;
  const std::filesystem::path folder = context_.data_dir + "/rows";
  std::error_code error;
  for (std::filesystem::directory_iterator entry(folder, error), end;
       !error && entry != end; entry.increment(error)) {
    if (entry->path().extension() == ".sst") {
      unused.insert(entry->path().filename());
    }
  }
  if (error) return ErrnoStatus(error.value(), "listing " + folder.string());
  const auto are_gone = [&]() -> absl::StatusOr<bool> {
    // A file that was being committed during the listing is named by now.
    for (const PageStore::FileInfo& file : rows_.pages().ListFiles()) {
      unused.erase(std::filesystem::path(file.path).filename());
    }
    for (const std::filesystem::path& name : unused) {
      PARAMO_ASSIGN_OR_RETURN(const bool gone,
                              IsFileGone((folder / name).string()));
      if (!gone) return false;
    }
    return true;
  };
  return Until("waiting for old files to be deleted", are_gone);
}

absl::Status Purge::Until(
    const std::string& activity,
    absl::FunctionRef<absl::StatusOr<bool>()> step) const {
  while (true) {
    PARAMO_RETURN_IF_ERROR(context_.report(activity));
    const absl::StatusOr<bool> done = step();
    if (!done.ok() || *done) return done.status();
    absl::SleepFor(kPurgePause);
  }
}

}  // namespace paramo
