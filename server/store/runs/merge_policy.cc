#include "server/store/runs/merge_policy.h"

#include <algorithm>
#include <numeric>
#include <span>

namespace paramo {
namespace {

// The size of all runs over that of the rows.
constexpr double kTurnRatio = 1.5;
constexpr double kFullDebtRatio = MergePolicy::kPacedRatio + 0.5;
// Disk space is no reason to slow down small tables.
constexpr double kUnpacedBytes = 64 << 20;
// The same ratio of one table shard, which then does not wait for its turn.
constexpr double kOwnRatio = 2.5;
constexpr double kCrowdedOwnRatio = 1.2;

struct SmallMerge {
  size_t runs_min;
  uint64_t growth;  // the result over the largest input
  uint64_t bytes_max;
};
constexpr SmallMerge kResidentMerge = {16, 3, uint64_t{64} << 20};
// Very uneven flushes leave this many runs with no similar neighbours.
constexpr size_t kRunsMany = 24;
constexpr size_t kFullDebtRuns = kRunsMany + 20;
// Smaller runs count as this size, because rewriting them costs the same.
constexpr uint64_t kRunBytesMin = uint64_t{16} << 10;

// All shards flush at the same pace. Different counts keep them from merging at
// the same time.
SmallMerge SmallMergeOf(ShardId shard) {
  return {.runs_min = 7 + shard % 4, .growth = 5, .bytes_max = UINT64_MAX};
}

uint64_t Sum(std::span<const uint64_t> bytes) {
  return std::accumulate(bytes.begin(), bytes.end(), uint64_t{0});
}

uint64_t OutdatedBytes(const MergePolicy::Runs& runs) {
  if (runs.merging_bytes > 0 || runs.bytes.size() < 2) return 0;
  const uint64_t bytes = Sum(runs.bytes);
  return bytes - std::min(bytes, runs.use.live_bytes + kRunBytesMin);
}

double Ramp(double value, double from, double to) {
  return std::clamp((value - from) / (to - from), 0.0, 1.0);
}

MergeRange LongestSimilar(std::span<const uint64_t> run_bytes,
                          SmallMerge rule) {
  MergeRange best;
  for (size_t end = run_bytes.size(); end >= rule.runs_min; --end) {
    uint64_t sum = 0;
    uint64_t largest = 0;
    for (size_t begin = end; begin-- > 0;) {
      const uint64_t bytes = std::max(run_bytes[begin], kRunBytesMin);
      sum += bytes;
      largest = std::max(largest, bytes);
      if (sum > rule.bytes_max) break;
      const size_t length = end - begin;
      if (length >= rule.runs_min && sum >= rule.growth * largest &&
          length > best.end - best.begin) {
        best = {begin, end};
      }
    }
  }
  return best;
}

MergeRange CheapestNeighbours(std::span<const uint64_t> run_bytes,
                              size_t count) {
  size_t best = 0;
  for (size_t begin = 1; begin + count <= run_bytes.size(); ++begin) {
    if (Sum(run_bytes.subspan(begin, count)) <
        Sum(run_bytes.subspan(best, count))) {
      best = begin;
    }
  }
  return {best, best + count};
}

}  // namespace

// The merges of one file.
class MergePolicy::Selection {
 public:
  Selection(uint64_t bytes_max, uint64_t room_bytes)
      : bytes_max_(std::min(bytes_max, room_bytes)), room_bytes_(room_bytes) {}

  // Returns whether the merge was added.
  bool Offer(TableShardId id, const Runs& runs, MergeRange range) {
    const uint64_t bytes = Sum(
        std::span(runs.bytes).subspan(range.begin, range.end - range.begin));
    if (bytes > room_bytes_) return false;
    is_full_ = !merges_.empty() && bytes_ + bytes > bytes_max_;
    if (is_full_) return false;
    bytes_ += bytes;
    merges_.push_back({id, range});
    return true;
  }

  bool empty() const { return merges_.empty(); }
  bool is_full() const { return is_full_; }
  std::vector<Merge> Take() { return std::move(merges_); }

 private:
  const uint64_t bytes_max_;
  const uint64_t room_bytes_;
  std::vector<Merge> merges_;
  uint64_t bytes_ = 0;
  bool is_full_ = false;
};

void MergePolicy::Set(TableShardId id, Runs runs) {
  Remove(id);
  Count(id, runs_[id] = std::move(runs), +1);
}

void MergePolicy::Remove(TableShardId id) {
  const auto found = runs_.find(id);
  if (found == runs_.end()) return;
  Count(id, found->second, -1);
  runs_.erase(found);
}

void MergePolicy::SetShortOfSpace(bool is_short) {
  if (is_short == is_short_of_space_) return;
  for (const auto& [id, runs] : runs_) Count(id, runs, -1);
  is_short_of_space_ = is_short;
  for (const auto& [id, runs] : runs_) Count(id, runs, +1);
}

void MergePolicy::Count(TableShardId id, const Runs& runs, int sign) {
  if (sign < 0) {
    due_.erase(id);
  } else if (const MergeRange range = ChooseRange(id, runs); !range.empty()) {
    due_[id] = range;
  }
  if (runs.use.resident) return;
  if ((run_counts_[runs.bytes.size()] += sign) == 0) {
    run_counts_.erase(runs.bytes.size());
  }
  // A single run may hold deleted rows, which no merge removes before their
  // tombstones are stored.
  const uint64_t bytes = Sum(runs.bytes) + runs.merging_bytes;
  const bool is_merged = runs.merging_bytes == 0 && runs.bytes.size() < 2;
  run_bytes_ +=
      sign * (is_merged ? std::min(bytes, runs.use.live_bytes) : bytes);
  live_bytes_ += sign * runs.use.live_bytes;
  live_records_ += sign * runs.use.live_records;
  outdated_bytes_ += sign * OutdatedBytes(runs);
}

MergeRange MergePolicy::ChooseRange(TableShardId id, const Runs& runs) const {
  if (runs.use.resident) return LongestSimilar(runs.bytes, kResidentMerge);
  const size_t count = runs.bytes.size();
  const double ratio = is_short_of_space_ ? kCrowdedOwnRatio : kOwnRatio;
  if (static_cast<double>(OutdatedBytes(runs)) >
      (ratio - 1) * static_cast<double>(runs.use.live_bytes)) {
    return {0, count};
  }
  const SmallMerge rule = SmallMergeOf(id.first);
  const MergeRange range = LongestSimilar(runs.bytes, rule);
  return range.empty() && count >= kRunsMany
             ? CheapestNeighbours(runs.bytes, rule.runs_min)
             : range;
}

// The two kinds get separate files, because their results last for different
// times.
std::vector<MergePolicy::Merge> MergePolicy::Choose(uint64_t bytes_max,
                                                    uint64_t room_bytes) {
  Selection selection(bytes_max, room_bytes);
  const bool turns_come_first = DebtOfSpace() > DebtOfRuns();
  if (turns_come_first) SelectTurns(selection);
  if (selection.empty()) SelectDue(selection);
  if (selection.empty() && !turns_come_first) SelectTurns(selection);
  return selection.Take();
}

// The most runs come first. Otherwise neighbours share a file, which then
// becomes obsolete at once, because their turns are adjacent.
void MergePolicy::SelectDue(Selection& selection) const {
  std::vector<std::pair<size_t, TableShardId>> urgent;
  urgent.reserve(due_.size());
  for (const auto& [id, range] : due_) {
    urgent.emplace_back(std::max(runs_.at(id).bytes.size(), kRunsMany), id);
  }
  std::sort(urgent.rbegin(), urgent.rend());
  for (const auto& [count, id] : urgent) {
    selection.Offer(id, runs_.at(id), due_.at(id));
    if (selection.is_full()) return;
  }
}

// A table shard that has less than the average share of outdated rows passes.
void MergePolicy::SelectTurns(Selection& selection) {
  const auto live = static_cast<double>(live_bytes_);
  const auto outdated = static_cast<double>(outdated_bytes_);
  double excess = outdated - (kTurnRatio - 1) * live;
  if (excess <= 0) return;
  excess += live / 64;  // so that each file is worth its commit
  auto next = runs_.upper_bound(last_turn_);
  for (size_t left = runs_.size(); left > 0 && excess > 0; --left, ++next) {
    if (next == runs_.end()) next = runs_.begin();
    const auto& [id, runs] = *next;
    if (runs.use.resident) continue;
    const auto own = static_cast<double>(OutdatedBytes(runs));
    if (own <= (kTurnRatio - 1) * static_cast<double>(runs.use.live_bytes)) {
      continue;
    }
    if (selection.Offer(id, runs, {0, runs.bytes.size()})) {
      excess -= own;
      last_turn_ = id;
    }
    if (selection.is_full()) return;
  }
}

std::set<uint64_t> MergePolicy::ChooseFilesToEmpty(
    std::span<const File> files, const MoveLimits& limits) const {
  std::vector<File> sparse;
  uint64_t wasted = 0;
  for (const File& file : files) {
    // RocksDB adds about a kilobyte to every file. Padding takes up to a sixth.
    const uint64_t tolerated = file.bytes / (is_short_of_space_ ? 5 : 3);
    if (file.live_bytes + (4 << 10) + tolerated >= file.bytes) continue;
    wasted += file.bytes - file.live_bytes;
    sparse.push_back(file);
  }
  if (wasted <= (is_short_of_space_
                     ? limits.run_bytes / 32
                     : limits.run_bytes / 4 + limits.waste_bytes)) {
    return {};
  }
  std::ranges::stable_sort(sparse, {}, [](const File& file) {
    return static_cast<double>(file.live_bytes) /
           static_cast<double>(file.bytes);
  });
  const uint64_t bytes_max = std::min(limits.bytes_max, limits.room_bytes);
  std::set<uint64_t> chosen;
  uint64_t bytes = 0;
  for (const File& file : sparse) {
    if (file.live_bytes > limits.room_bytes) continue;
    bytes += file.live_bytes;
    if (!chosen.empty() && bytes > bytes_max) break;
    chosen.insert(file.id);
  }
  return chosen;
}

double MergePolicy::debt() const {
  return std::max(DebtOfRuns(), DebtOfSpace());
}

double MergePolicy::DebtOfRuns() const {
  const size_t most = run_counts_.empty() ? 0 : run_counts_.rbegin()->first;
  return Ramp(static_cast<double>(most), kRunsMany, kFullDebtRuns);
}

double MergePolicy::DebtOfSpace() const {
  return Ramp(static_cast<double>(run_bytes_) /
                  (static_cast<double>(live_bytes_) + kUnpacedBytes),
              kPacedRatio, kFullDebtRatio);
}

}  // namespace paramo
