// Merging runs. The policy is in merge_policy.h, and the threads in merger.h.
#include <algorithm>
#include <span>
#include <utility>

#include "absl/algorithm/container.h"
#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/status.h"
#include "common/store/runs/run_writer.h"
#include "server/store/row_store.h"
#include "server/store/runs/merge_cursor.h"

namespace paramo {
namespace {

// Small merges share a file and a commit.
constexpr uint64_t kMergedTogetherBytes = uint64_t{64} << 20;
constexpr uint64_t kReleasedTogetherBytes = uint64_t{1} << 20;

// On a nearly full disk the smaller merges still run.
absl::StatusOr<std::vector<MergeTask>> ClaimMergesThatFit(
    RunDirectory& directory, const RowStore::MergeLimits& limits,
    SpaceClaims::Claim& space) {
  uint64_t refused_bytes = 0;
  for (uint64_t room_bytes = UINT64_MAX;; room_bytes = refused_bytes / 2) {
    std::vector<MergeTask> tasks = directory.ClaimMerges(
        kMergedTogetherBytes, limits.waste_bytes, room_bytes);
    if (tasks.empty() && refused_bytes > 0) {
      return absl::ResourceExhaustedError(absl::StrCat(
          "the disk has no room to merge ", refused_bytes, " bytes of rows"));
    }
    uint64_t bytes = 0;
    for (const MergeTask& task : tasks) bytes += task.input_bytes();
    if (tasks.empty() || space.TryAdd(bytes, limits.may_write)) return tasks;
    for (const MergeTask& task : tasks) directory.ReleaseMerge(task);
    refused_bytes = bytes;
  }
}

// Calls `take` with the records that the task keeps.
absl::Status ForEachKept(
    const PageStore& pages, const MergeTask& task,
    const std::atomic<bool>* cancelled,
    absl::FunctionRef<absl::Status(absl::string_view)> take) {
  MergeCursor cursor(pages, task);
  while (cancelled == nullptr || !cancelled->load(std::memory_order_relaxed)) {
    const absl::StatusOr<bool> more = cursor.Next();
    if (!more.ok() || !*more) return more.status();
    if (!cursor.record().empty()) PARAMO_RETURN_IF_ERROR(take(cursor.record()));
  }
  return absl::CancelledError("the merge was cancelled");
}

// Whether rewriting the file of the tasks frees at least 2% of it, and fits.
absl::StatusOr<bool> IsWorthPruning(const PageStore& pages,
                                    const std::vector<MergeTask>& tasks,
                                    const RowStore::MergeLimits& limits) {
  // RocksDB's metadata, and the entries of the commit.
  constexpr uint64_t kFileOverheadBytes = uint64_t{8} << 10;
  uint64_t kept_bytes = 0;
  for (const MergeTask& task : tasks) {
    const RunExtent& extent = task.inputs.front().extent;
    RunExtent kept;
    PARAMO_RETURN_IF_ERROR(ForEachKept(pages, task, limits.cancelled,
                                       [&](absl::string_view record) {
                                         kept.bytes += record.size();
                                         ++kept.records;
                                         return absl::OkStatus();
                                       }));
    kept.pages =
        std::min<uint64_t>({extent.pages, kept.records, kept.bytes / 2048 + 1});
    kept_bytes += DiskBytes(kept);
  }
  const uint64_t file_bytes = tasks.front().inputs.front().file->bytes();
  if (kept_bytes == 0) return true;
  return kept_bytes + kFileOverheadBytes + file_bytes / 50 <= file_bytes &&
         (!limits.may_write || limits.may_write(kept_bytes));
}

// Pruning frees space, so it adds no padding.
bool ShouldAlign(const std::vector<MergeTask>& tasks) {
  AlignmentChoice choice;
  for (const MergeTask& task : tasks) {
    if (task.pruned_by != nullptr) return false;
    for (const Run& run : task.inputs) {
      choice.AddRun(run.extent.bytes, run.record_bytes_max, task.resident);
    }
  }
  return choice.aligned();
}

// False if a sweep, a drop or a checkpoint has removed one of the inputs.
bool ReplaceInputs(const MergeTask& task, std::optional<Run> merged,
                   RunSet& set) {
  std::span<const Run> inputs = task.inputs;
  // Newer runs override whatever the merge has kept of the removed inputs.
  while (task.outlasts_sweeps && inputs.size() > 1 && !set.runs.empty() &&
         inputs.front().sequence < set.runs.front().sequence) {
    inputs = inputs.subspan(1);
  }
  const auto first = absl::c_search(
      set.runs, inputs,
      [](const Run& a, const Run& b) { return a.extent == b.extent; });
  if (first == set.runs.end()) return false;
  const auto after = set.runs.erase(first, first + std::ssize(inputs));
  if (!merged) return true;
  merged->sequence = task.inputs.back().sequence;
  set.runs.insert(after, *std::move(merged));
  return true;
}

}  // namespace

absl::StatusOr<bool> RowStore::MergeSome(const MergeLimits& limits) {
  PARAMO_RETURN_IF_ERROR(damage_);
  pages_->DeleteReleasedFiles();
  if (disk_full()) return false;
  SpaceClaims::Claim space(space_claims_);
  PARAMO_ASSIGN_OR_RETURN(std::vector<MergeTask> tasks,
                          ClaimMergesThatFit(directory_, limits, space));
  const bool due = !tasks.empty() && !IsFaultPointHeld("server.merge.step");
  PARAMO_RETURN_IF_ERROR(RunClaimed(tasks, [&] {
    return due ? Merge(tasks, limits, space) : absl::OkStatus();
  }));
  return due;
}

absl::StatusOr<bool> RowStore::Reclaim(const MergeLimits& limits) {
  PARAMO_RETURN_IF_ERROR(damage_);
  bool rewritten = false;
  for (const uint64_t file : directory_.FilesToPrune()) {
    if (!disk_full()) break;
    std::vector<MergeTask> tasks = directory_.ClaimFile(file);
    const auto prune = [&]() -> absl::Status {
      PARAMO_ASSIGN_OR_RETURN(const bool worthwhile,
                              IsWorthPruning(*pages_, tasks, limits));
      if (!worthwhile || IsFaultPointHeld("server.merge.step")) {
        return absl::OkStatus();
      }
      rewritten = true;
      SpaceClaims::Claim none(space_claims_);  // no other merge runs
      return Merge(tasks, limits, none);
    };
    PARAMO_RETURN_IF_ERROR(RunClaimed(tasks, prune));
  }
  return rewritten;
}

absl::StatusOr<bool> RowStore::Rewrite(RunDirectory::RunChoice chosen,
                                       const MergeLimits& limits) {
  PARAMO_RETURN_IF_ERROR(damage_);
  std::optional<std::vector<MergeTask>> tasks = directory_.ClaimRuns(chosen);
  if (!tasks) return false;
  bool is_blocked = false;
  const auto rewrite = [&]() -> absl::Status {
    uint64_t bytes = 0;
    for (const MergeTask& task : *tasks) bytes += task.input_bytes();
    SpaceClaims::Claim space(space_claims_);
    if (space.TryAdd(bytes, limits.may_write)) {
      return Merge(*tasks, limits, space);
    }
    is_blocked = limits.may_write(bytes);  // only by the claims of others
    if (is_blocked) return absl::OkStatus();
    return absl::ResourceExhaustedError(absl::StrCat(
        "the disk has no room to rewrite ", bytes, " bytes of rows"));
  };
  PARAMO_RETURN_IF_ERROR(RunClaimed(*tasks, rewrite));
  return !is_blocked;
}

absl::Status RowStore::RunClaimed(std::vector<MergeTask>& tasks,
                                  absl::FunctionRef<absl::Status()> merge) {
  absl::Status status = tasks.empty() ? absl::OkStatus() : merge();
  for (const MergeTask& task : tasks) directory_.ReleaseMerge(task);
  tasks.clear();
  pages_->DeleteReleasedFiles();
  return status;
}

absl::Status RowStore::Merge(const std::vector<MergeTask>& tasks,
                             const MergeLimits& limits,
                             SpaceClaims::Claim& space) {
  uint64_t input_bytes = 0;
  for (const MergeTask& task : tasks) input_bytes += task.input_bytes();
  const bool fetched = absl::c_any_of(
      tasks, [](const MergeTask& task) { return !task.resident; });
  const bool aligned = ShouldAlign(tasks);
  // Other merges may free no file, and would keep the room that deletes need.
  const bool prunes = tasks.front().pruned_by != nullptr;
  const auto check_room = [&] {
    return prunes || !disk_full()
               ? absl::OkStatus()
               : absl::ResourceExhaustedError("the disk has become full");
  };
  PARAMO_ASSIGN_OR_RETURN(
      const auto file,
      pages_->NewFile(
          {.fetched = fetched, .aligned = aligned, .bytes = input_bytes}));
  RunWriter writer(*file);
  std::vector<std::optional<Run>> merged;
  uint64_t bytes = 0;
  uint64_t unreleased = 0;
  const auto add = [&](absl::string_view record) {
    PARAMO_RETURN_IF_ERROR(check_room());
    unreleased += record.size();
    if (unreleased >= kReleasedTogetherBytes) {
      space.Release(std::exchange(unreleased, 0));
    }
    return writer.Add(record);
  };
  for (const MergeTask& task : tasks) {
    uint64_t records = 0;
    for (const Run& run : task.inputs) records += run.extent.records;
    writer.Begin(
        directory_.DensityFor(records, directory_.Get(task.id)->records()));
    PARAMO_RETURN_IF_ERROR(ForEachKept(*pages_, task, limits.cancelled, add));
    PARAMO_ASSIGN_OR_RETURN(merged.emplace_back(), writer.End());
    if (merged.back()) bytes += merged.back()->extent.bytes;
  }
  PARAMO_RETURN_IF_ERROR(file->Finish());
  FaultPoint("server.merge.written");

  MutexLock lock(commit_mu_);
  PARAMO_RETURN_IF_ERROR(check_room());
  Changes changes;
  for (size_t i = 0; i < tasks.size(); ++i) {
    const TableShardId id = tasks[i].id;
    const auto changed = changes.find(id);
    RunSet set =
        changed == changes.end() ? *directory_.Get(id) : *changed->second;
    if (ReplaceInputs(tasks[i], std::move(merged[i]), set)) {
      changes[id] = std::move(set);
    }
  }
  if (changes.empty()) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(Commit(file.get(), std::move(changes), {}));
  bytes_merged_.fetch_add(bytes, std::memory_order_relaxed);
  return absl::OkStatus();
}

}  // namespace paramo
