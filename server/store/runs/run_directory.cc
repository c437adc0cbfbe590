#include "server/store/runs/run_directory.h"

#include <algorithm>
#include <span>
#include <tuple>

#include "absl/algorithm/container.h"
#include "common/store/pages/page_store.h"

namespace paramo {
namespace {

// A page's first key, and its entry in a PageMap.
constexpr uint64_t kIndexBytesPerPage = sizeof(Key) + 8;
// Every lookup probes the small runs too, and more bits cost little there.
constexpr uint64_t kBitsPerKey = 10;
constexpr uint64_t kBitsPerKeyOfSmallRun = 16;
constexpr uint64_t kPageBytesMin = 4 << 10;
constexpr uint64_t kPageBytesMax = 256 << 10;

uint64_t IndexBytes(const Run& run) {
  return run.extent.pages * kIndexBytesPerPage + run.filter.bytes();
}

std::vector<uint64_t> SizesOf(std::span<const Run> runs) {
  std::vector<uint64_t> sizes;
  for (const Run& run : runs) sizes.push_back(run.extent.bytes);
  return sizes;
}

std::span<const Run> NewerThan(uint64_t sequence, std::span<const Run> runs) {
  while (!runs.empty() && runs.front().sequence <= sequence) {
    runs = runs.subspan(1);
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
    policy_.Remove(id);
    return SetDamaged(id, false);
  }
  if (set->runs.empty() || set->runs[0].sequence > entry.damaged_up_to) {
    entry.damaged_up_to = 0;
    SetDamaged(id, false);
  }
  entry.set = std::make_shared<const RunSet>(*std::move(set));
  Count(id.second, *entry.set, +1);
  Review(id);
}

void RunDirectory::SetUse(TableShardId id, TableUse use) {
  MutexLock lock(mu_);
  const auto entry = entries_.find(id);
  if (entry == entries_.end()) return;
  entry->second.use = use;
  Review(id);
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

// Runs that were added during a long merge are merged beside it.
std::span<const Run> RunDirectory::FreeRuns(TableShardId id,
                                            const Entry& entry) const {
  std::span<const Run> runs = NewerThan(entry.damaged_up_to, entry.set->runs);
  for (auto claim = claimed_.lower_bound({id, 0});
       claim != claimed_.end() && claim->first == id; ++claim) {
    runs = NewerThan(claim->second, runs);
  }
  return runs;
}

void RunDirectory::Review(TableShardId id) {
  const auto found = entries_.find(id);
  if (found == entries_.end() || !found->second.use) return;
  const Entry& entry = found->second;
  MergePolicy::Runs runs = {.bytes = SizesOf(FreeRuns(id, entry)),
                            .use = *entry.use};
  std::span<const Run> older = NewerThan(entry.damaged_up_to, entry.set->runs);
  older = older.first(older.size() - runs.bytes.size());
  for (const Run& run : older) runs.merging_bytes += run.extent.bytes;
  policy_.Set(id, std::move(runs));
}

void RunDirectory::Claim(std::span<const MergeTask> tasks) {
  for (const MergeTask& task : tasks) {
    claimed_.emplace(task.id, task.inputs.back().sequence);
    Review(task.id);
  }
}

RunDensity RunDirectory::DensityFor(uint64_t records,
                                    uint64_t all_records) const {
  const uint64_t bits_per_key =
      records < all_records / 8 ? kBitsPerKeyOfSmallRun : kBitsPerKey;
  MutexLock lock(mu_);
  return {.page_bytes = PageBytes(),
          .filter_bytes =
              std::min(records * bits_per_key / 8, index_bytes_max_ / 4)};
}

// Pages grow with the store, so that their index takes about a third of the
// budget.
uint64_t RunDirectory::PageBytes() const {
  const uint64_t page_bytes = std::clamp(
      totals_.run_bytes * kIndexBytesPerPage / (index_bytes_max_ / 3 + 1),
      kPageBytesMin, kPageBytesMax);
  return RoundUpToDiskBlock(page_bytes - kDiskBlockBytes / 2);
}

void RunDirectory::FitIndexes() {
  std::vector<std::tuple<size_t, TableShardId, size_t>> filters;
  {
    MutexLock lock(mu_);
    if (totals_.index_bytes <= index_bytes_max_) return;
    for (const auto& [id, entry] : entries_) {
      for (size_t i = 0; i < entry.set->runs.size(); ++i) {
        const size_t bytes = entry.set->runs[i].filter.bytes();
        if (bytes > 0) filters.emplace_back(bytes, id, i);
      }
    }
  }
  absl::c_make_heap(filters);
  while (!filters.empty() && totals().index_bytes > index_bytes_max_) {
    absl::c_pop_heap(filters);
    auto& [bytes, id, index] = filters.back();
    RunSet set = *Get(id);
    auto& filter = set.runs[index].filter;
    filter = filter.Folded();
    if (filter.bytes() == bytes) return;  // all are as small as they can be
    bytes = filter.bytes();
    Set(id, std::move(set));
    absl::c_push_heap(filters);
  }
}

std::vector<MergeTask> RunDirectory::ClaimMerges(uint64_t bytes_max,
                                                 uint64_t waste_bytes,
                                                 uint64_t room_bytes) {
  MutexLock lock(mu_);
  std::vector<MergeTask> tasks = PlanMoves({.run_bytes = totals_.run_bytes,
                                            .waste_bytes = waste_bytes,
                                            .bytes_max = bytes_max,
                                            .room_bytes = room_bytes});
  if (tasks.empty()) {
    for (const auto& [id, range] : policy_.Choose(bytes_max, room_bytes)) {
      const Entry& entry = entries_.at(id);
      const std::span<const Run> runs = FreeRuns(id, entry);
      tasks.push_back(
          {.id = id,
           .inputs = {runs.begin() + range.begin, runs.begin() + range.end},
           .includes_oldest = &runs[range.begin] == entry.set->runs.data(),
           .resident = entry.use && entry.use->resident});
    }
  }
  Claim(tasks);
  return tasks;
}

std::vector<MergeTask> RunDirectory::PlanMoves(
    const MergePolicy::MoveLimits& limits) const {
  std::vector<MergePolicy::File> files;
  files.reserve(files_.size());
  for (const auto& [id, file] : files_) {
    files.push_back({id, file.bytes, file.live_bytes});
  }
  const std::set<uint64_t> chosen = policy_.ChooseFilesToEmpty(files, limits);
  if (chosen.empty()) return {};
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
  policy_.SetShortOfSpace(is_short);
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
  Claim(tasks);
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
  Claim(tasks);
  return tasks;
}

void RunDirectory::ReleaseMerge(const MergeTask& task) {
  MutexLock lock(mu_);
  claimed_.erase(claimed_.find({task.id, task.inputs.back().sequence}));
  Review(task.id);
}

std::optional<TableShardId> RunDirectory::MarkDamaged(const RunExtent& run) {
  MutexLock lock(mu_);
  for (auto& [id, entry] : entries_) {
    for (const Run& stored : entry.set->runs) {
      if (stored.extent != run) continue;
      entry.damaged_up_to = std::max(entry.damaged_up_to, stored.sequence);
      SetDamaged(id, true);
      Review(id);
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
  // Padding leaves about a tenth of a page empty, and a third of the records
  // are in small runs.
  const uint64_t pages = policy_.live_bytes() / (PageBytes() / 10 * 9);
  const uint64_t bits =
      policy_.live_records() * (2 * kBitsPerKey + kBitsPerKeyOfSmallRun) / 3;
  const uint64_t live_index_bytes = pages * kIndexBytesPerPage + bits / 8;
  Totals totals = totals_;
  totals.index_bytes_needed = static_cast<uint64_t>(
      MergePolicy::kPacedRatio * static_cast<double>(live_index_bytes));
  return totals;
}

double RunDirectory::merge_debt() const {
  MutexLock lock(mu_);
  return policy_.debt();
}

}  // namespace paramo
