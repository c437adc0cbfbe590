#include "server/store/runs/run_directory.h"

#include <algorithm>
#include <tuple>

#include "absl/algorithm/container.h"
#include "common/store/pages/page_store.h"
#include "server/store/runs/merge_policy.h"

namespace paramo {
namespace {

// A page's first key, and its entries in a PageMap and in RocksDB's index.
constexpr uint64_t kIndexBytesPerPage = sizeof(Key) + 8 + 10;
constexpr uint64_t kPageBytesMin = 4 << 10;
constexpr uint64_t kPageBytesMax = 256 << 10;

uint64_t IndexBytes(const Run& run) {
  return run.extent.pages * kIndexBytesPerPage +
         (run.filter == nullptr ? 0 : run.filter->bytes());
}

std::vector<uint64_t> SizesOf(absl::Span<const Run> runs) {
  std::vector<uint64_t> sizes;
  for (const Run& run : runs) sizes.push_back(run.extent.bytes);
  return sizes;
}

absl::Span<const Run> NewerThan(uint64_t sequence, absl::Span<const Run> runs) {
  while (!runs.empty() && runs.front().sequence <= sequence) {
    runs.remove_prefix(1);
  }
  return runs;
}

}  // namespace

uint64_t DiskBytes(const RunExtent& extent) {
  return extent.bytes + 4 * extent.records + 48 * uint64_t{extent.pages};
}

uint64_t MergeTask::input_bytes() const {
  uint64_t bytes = 0;
  for (const Run& run : inputs) bytes += run.extent.bytes;
  return bytes;
}

std::shared_ptr<const RunSet> RunDirectory::Get(TableShardId id) const {
  MutexLock lock(mu_);
  const auto entry = entries_.find(id);
  return entry == entries_.end() ? empty_ : entry->second.set;
}

std::vector<TableShardId> RunDirectory::List() const {
  MutexLock lock(mu_);
  std::vector<TableShardId> ids;
  ids.reserve(entries_.size());
  for (const auto& [id, entry] : entries_) ids.push_back(id);
  return ids;
}

void RunDirectory::Set(TableShardId id, std::optional<RunSet> set) {
  std::shared_ptr<const RunSet> old;  // freed without the lock
  MutexLock lock(mu_);
  Entry& entry = entries_[id];
  old = std::move(entry.set);
  if (old != nullptr) Count(id.second, *old, -1);
  if (!set) {
    entries_.erase(id);
    due_.erase(id);
    return SetDamaged(id, false);
  }
  if (set->runs.empty() || set->runs[0].sequence > entry.damaged_up_to) {
    entry.damaged_up_to = 0;
    SetDamaged(id, false);
  }
  entry.set = std::make_shared<const RunSet>(*std::move(set));
  Count(id.second, *entry.set, +1);
  Review(id, entry);
}

void RunDirectory::SetUse(TableShardId id, TableUse use) {
  MutexLock lock(mu_);
  const auto entry = entries_.find(id);
  if (entry == entries_.end()) return;
  entry->second.use = use;
  Review(id, entry->second);
}

StoredTableSize RunDirectory::LargestTable() const {
  MutexLock lock(mu_);
  StoredTableSize largest;
  for (const auto& [table, bytes] : table_bytes_) {
    if (bytes > largest.bytes) largest = {table, bytes};
  }
  return largest;
}

void RunDirectory::Count(TableId table, const RunSet& set, int sign) {
  table_bytes_[table] += sign * set.bytes();
  if (table_bytes_[table] == 0) table_bytes_.erase(table);
  for (const Run& run : set.runs) {
    totals_.runs += sign;
    totals_.records += sign * run.extent.records;
    totals_.run_bytes += sign * run.extent.bytes;
    totals_.index_bytes += sign * IndexBytes(run);
    FileUse& file = files_[run.extent.file];
    file.bytes = run.file == nullptr ? 0 : run.file->bytes();
    file.live_bytes += sign * DiskBytes(run.extent);
    if (file.live_bytes == 0) files_.erase(run.extent.file);
  }
}

void RunDirectory::Review(TableShardId id, const Entry& entry) {
  due_.erase(id);
  if (!entry.use) return;
  const std::vector<uint64_t> sizes =
      SizesOf(NewerThan(entry.damaged_up_to, entry.set->runs));
  if (!ChooseMerge(sizes, *entry.use, is_short_of_space_).empty()) {
    due_[id] = MergeDebt(sizes, *entry.use);
  }
}

// Every lookup probes the small runs too, and more bits cost little there.
// Pages grow with the store, so that their index takes about a third of the
// budget.
RunDensity RunDirectory::DensityFor(uint64_t records,
                                    uint64_t all_records) const {
  const uint64_t bits_per_key = records < all_records / 8 ? 16 : 10;
  MutexLock lock(mu_);
  const uint64_t page_bytes = std::clamp(
      totals_.run_bytes * kIndexBytesPerPage / (index_bytes_max_ / 3 + 1),
      kPageBytesMin, kPageBytesMax);
  return {.page_bytes = RoundUpToDiskBlock(page_bytes - kDiskBlockBytes / 2),
          .filter_bytes =
              std::min(records * bits_per_key / 8, index_bytes_max_ / 4)};
}

void RunDirectory::FitIndexes() {
  std::vector<std::tuple<size_t, TableShardId, size_t>> filters;
  {
    MutexLock lock(mu_);
    if (totals_.index_bytes <= index_bytes_max_) return;
    for (const auto& [id, entry] : entries_) {
      for (size_t i = 0; i < entry.set->runs.size(); ++i) {
        const auto& filter = entry.set->runs[i].filter;
        if (filter != nullptr) filters.emplace_back(filter->bytes(), id, i);
      }
    }
  }
  absl::c_make_heap(filters);
  while (!filters.empty() && totals().index_bytes > index_bytes_max_) {
    absl::c_pop_heap(filters);
    auto& [bytes, id, index] = filters.back();
    RunSet set = *Get(id);
    auto& filter = set.runs[index].filter;
    filter = std::make_shared<const KeyFilter>(filter->Folded());
    if (filter->bytes() == bytes) return;  // all are as small as they can be
    bytes = filter->bytes();
    Set(id, std::move(set));
    absl::c_push_heap(filters);
  }
}

std::vector<MergeTask> RunDirectory::ClaimMerges(uint64_t bytes_max,
                                                 uint64_t waste_bytes,
                                                 uint64_t room_bytes) {
  bytes_max = std::min(bytes_max, room_bytes);
  MutexLock lock(mu_);
  std::vector<MergeTask> tasks = PlanMoves(bytes_max, waste_bytes, room_bytes);
  std::vector<std::tuple<double, size_t, TableShardId>> urgent;
  if (tasks.empty()) {
    for (const auto& [id, debt] : due_) {
      urgent.emplace_back(debt, entries_.at(id).set->runs.size(), id);
    }
  }
  std::sort(urgent.rbegin(), urgent.rend());
  uint64_t bytes = 0;
  for (const auto& [debt, runs, id] : urgent) {
    std::optional<MergeTask> task = PlanMerge(id);
    if (!task || task->input_bytes() > room_bytes) continue;
    bytes += task->input_bytes();
    if (!tasks.empty() && bytes > bytes_max) break;
    tasks.push_back(*std::move(task));
  }
  for (const MergeTask& task : tasks) {
    claimed_.emplace(task.id, task.inputs.back().sequence);
  }
  return tasks;
}

// Runs that were added during a long merge are merged beside it.
std::optional<MergeTask> RunDirectory::PlanMerge(TableShardId id) const {
  const Entry& entry = entries_.at(id);
  absl::Span<const Run> runs = NewerThan(entry.damaged_up_to, entry.set->runs);
  const TableUse use = *entry.use;
  for (auto claim = claimed_.lower_bound({id, 0});
       claim != claimed_.end() && claim->first == id; ++claim) {
    runs = NewerThan(claim->second, runs);
  }
  const MergeRange range = ChooseMerge(SizesOf(runs), use, is_short_of_space_);
  if (range.empty()) return std::nullopt;
  return MergeTask{
      .id = id,
      .inputs = {runs.begin() + range.begin, runs.begin() + range.end},
      .includes_oldest = &runs[range.begin] == entry.set->runs.data(),
      .resident = use.resident};
}

std::vector<MergeTask> RunDirectory::PlanMoves(uint64_t bytes_max,
                                               uint64_t waste_bytes,
                                               uint64_t room_bytes) const {
  std::vector<std::pair<double, uint64_t>> sparse;  // live fraction, file
  uint64_t wasted = 0;
  for (const auto& [id, file] : files_) {
    // RocksDB adds about a kilobyte to every file. Padding takes up to a sixth.
    const uint64_t tolerated = file.bytes / (is_short_of_space_ ? 5 : 3);
    if (file.live_bytes + (4 << 10) + tolerated >= file.bytes) continue;
    wasted += file.bytes - file.live_bytes;
    sparse.emplace_back(
        static_cast<double>(file.live_bytes) / static_cast<double>(file.bytes),
        id);
  }
  if (wasted <= (is_short_of_space_ ? totals_.run_bytes / 32
                                    : totals_.run_bytes / 4 + waste_bytes)) {
    return {};
  }
  absl::c_sort(sparse);
  std::set<uint64_t> chosen;
  uint64_t bytes = 0;
  for (const auto& [fraction, id] : sparse) {
    if (files_.at(id).live_bytes > room_bytes) continue;
    bytes += files_.at(id).live_bytes;
    if (!chosen.empty() && bytes > bytes_max) break;
    chosen.insert(id);
  }
  std::vector<MergeTask> tasks;
  for (const auto& [id, entry] : entries_) {
    const auto claim = claimed_.lower_bound({id, 0});
    if (!entry.use || (claim != claimed_.end() && claim->first == id)) {
      continue;
    }
    for (const Run& run : NewerThan(entry.damaged_up_to, entry.set->runs)) {
      if (!chosen.contains(run.extent.file)) continue;
      tasks.push_back({id, {run}, false, entry.use->resident});
    }
  }
  return tasks;
}

void RunDirectory::SetShortOfSpace(bool is_short) {
  MutexLock lock(mu_);
  if (std::exchange(is_short_of_space_, is_short) == is_short) return;
  for (const auto& [id, entry] : entries_) Review(id, entry);
}

std::vector<uint64_t> RunDirectory::FilesToPrune() const {
  MutexLock lock(mu_);
  std::set<uint64_t> chosen;
  for (const auto& [id, entry] : entries_) {
    if (!entry.use || entry.set->bytes() <= entry.use->live_bytes) continue;
    for (const Run& run : entry.set->runs) chosen.insert(run.extent.file);
  }
  for (const auto& [id, file] : files_) {
    if (file.live_bytes < file.bytes / 10 * 9) chosen.insert(id);
  }
  return {chosen.begin(), chosen.end()};
}

std::vector<MergeTask> RunDirectory::ClaimFile(uint64_t file) {
  MutexLock lock(mu_);
  std::vector<MergeTask> tasks;
  for (const auto& [id, entry] : entries_) {
    for (const Run& run : entry.set->runs) {
      if (run.extent.file != file) continue;
      const auto claim = claimed_.lower_bound({id, 0});
      if (!entry.use || entry.damaged_up_to > 0 || run.file == nullptr ||
          (claim != claimed_.end() && claim->first == id) ||
          absl::c_any_of(entry.set->runs, [](const Run& other) {
            return other.first_keys == nullptr;
          })) {
        return {};
      }
      tasks.push_back({.id = id,
                       .inputs = {run},
                       .resident = entry.use->resident,
                       .pruned_by = entry.set});
    }
  }
  for (const MergeTask& task : tasks) {
    claimed_.emplace(task.id, task.inputs.back().sequence);
  }
  return tasks;
}

std::optional<std::vector<MergeTask>> RunDirectory::ClaimRuns(
    RunChoice chosen) {
  MutexLock lock(mu_);
  // Such a merge may still write the rows of a removed table shard to a file.
  for (const auto& claim : claimed_) {
    if (!entries_.contains(claim.first)) return std::nullopt;
  }
  std::vector<MergeTask> tasks;
  for (const auto& [id, entry] : entries_) {
    bool continues = false;
    for (const Run& run : entry.set->runs) {
      const bool continued = std::exchange(continues, chosen(id, run));
      if (!continues) continue;
      if (!continued) {
        const auto claim = claimed_.lower_bound({id, 0});
        if (claim != claimed_.end() && claim->first == id) return std::nullopt;
        tasks.push_back({.id = id,
                         .inputs = {},
                         .includes_oldest = &run == entry.set->runs.data(),
                         .resident = entry.use && entry.use->resident,
                         .outlasts_sweeps = true});
      }
      tasks.back().inputs.push_back(run);
    }
  }
  for (const MergeTask& task : tasks) {
    claimed_.emplace(task.id, task.inputs.back().sequence);
  }
  return tasks;
}

void RunDirectory::ReleaseMerge(const MergeTask& task) {
  MutexLock lock(mu_);
  claimed_.erase(claimed_.find({task.id, task.inputs.back().sequence}));
}

std::optional<TableShardId> RunDirectory::MarkDamaged(const RunExtent& run) {
  MutexLock lock(mu_);
  for (auto& [id, entry] : entries_) {
    for (const Run& stored : entry.set->runs) {
      if (stored.extent != run) continue;
      entry.damaged_up_to = std::max(entry.damaged_up_to, stored.sequence);
      SetDamaged(id, true);
      Review(id, entry);
      return id;
    }
  }
  return std::nullopt;
}

void RunDirectory::SetDamaged(TableShardId id, bool damaged) {
  if (damaged) {
    damaged_.insert(id);
  } else {
    damaged_.erase(id);
  }
  has_damage_.store(!damaged_.empty(), std::memory_order_relaxed);
}

std::set<TableShardId> RunDirectory::damaged() const {
  MutexLock lock(mu_);
  return damaged_;
}

RunDirectory::Totals RunDirectory::totals() const {
  MutexLock lock(mu_);
  return totals_;
}

double RunDirectory::merge_debt() const {
  MutexLock lock(mu_);
  double highest = 0;
  for (const auto& [id, debt] : due_) highest = std::max(highest, debt);
  return highest;
}

}  // namespace paramo
