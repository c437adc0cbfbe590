#include "worker/step/uses/count_uses.h"

#include <algorithm>
#include <numeric>

#include "common/base/fault_point.h"
#include "common/base/status.h"
#include "worker/data/phase_progress.h"
#include "worker/step/stored/shared_tasks.h"

namespace paramo {
namespace {

using Milestone = UseLists::Milestone;

constexpr size_t kCountedKeysInMemory = size_t{1} << 20;  // 32 MiB
// Summing takes about 100 bytes for each entry, so about 50 MiB for a part.
constexpr uint64_t kEntriesPerPart = uint64_t{1} << 19;
// Keeps the counter of a small job small. A full table only starts a new run.
constexpr uint64_t kExpectedKeysPerExample = 32;

absl::Status CountExamples(const UseCount& count, uint64_t begin, uint64_t end,
                           KeyCounter& counter) {
  PhaseProgress progress("counting keys for model.l2");
  Batch batch;
  for (uint64_t at = begin; at < end; at += batch.size) {
    PARAMO_RETURN_IF_ERROR(CheckMember(count.job, count.stop));
    PARAMO_RETURN_IF_ERROR(
        progress.Advance(at - begin, 1.0 * (at - begin) / (end - begin)));
    batch.size = std::min(kScanExamples, end - at);
    batch.indices.resize(batch.size);
    std::iota(batch.indices.begin(), batch.indices.end(), at);
    PARAMO_RETURN_IF_ERROR(count.work.train->Fill(batch));
    PARAMO_RETURN_IF_ERROR(counter.Add(batch.sparse.keys));
  }
  progress.Finish();
  return absl::OkStatus();
}

// The shares have about equal sizes, so any worker can estimate the total.
absl::StatusOr<UsePlan> AgreeOnPlan(const UseCount& count, size_t shares,
                                    uint64_t entries_of_share) {
  PARAMO_RETURN_IF_ERROR(count.lists.ProposePlan(
      {static_cast<uint32_t>(shares),
       static_cast<uint32_t>(entries_of_share * shares / kEntriesPerPart + 1),
       count.has_tags,
       TagRule{count.work.files.mode == RunFiles::Mode::kIncrement}}));
  return count.lists.FetchPlan();
}

absl::Status CountShare(const UseCount& count, uint32_t share) {
  const std::vector<uint64_t> ends = FindShareEnds(count.work);
  const uint64_t begin = share == 0 ? 0 : ends[share - 1];
  KeyCounter counter(
      count.work.job.cache_dir,
      std::min(kCountedKeysInMemory,
               (ends[share] - begin + 1) * kExpectedKeysPerExample));
  PARAMO_RETURN_IF_ERROR(CountExamples(count, begin, ends[share], counter));
  PARAMO_ASSIGN_OR_RETURN(const uint64_t entries, counter.Seal());
  PARAMO_ASSIGN_OR_RETURN(const UsePlan plan,
                          AgreeOnPlan(count, ends.size(), entries));
  PhaseProgress progress("sending the counts for model.l2", "keys");
  uint64_t sent = 0;
  for (uint32_t part = 0; part < plan.parts; ++part) {
    PARAMO_RETURN_IF_ERROR(CheckMember(count.job, count.stop));
    PARAMO_RETURN_IF_ERROR(progress.Advance(sent, 1.0 * part / plan.parts));
    PARAMO_ASSIGN_OR_RETURN(const auto counts,
                            counter.TakePart(part, plan.parts));
    PARAMO_RETURN_IF_ERROR(count.lists.WriteCounts({share, part}, counts));
    FaultPoint("worker.uses.counted");
    sent += counts.size();
  }
  progress.Finish();
  return count.lists.Reach(Milestone::kCounted, share);
}

// Returns the uses of the distinct keys of `lists`, by ascending Mix64(key).
std::vector<UsedKey> SumLists(const std::vector<std::vector<KeyCount>>& lists,
                              uint64_t parts) {
  CountTable table;
  std::span<const KeyCount> sums = lists.front();
  if (lists.size() > 1) {
    size_t entries = 0;
    for (const auto& list : lists) entries += list.size();
    table.Reset(entries, parts);
    for (const auto& list : lists) {
      for (const KeyCount entry : list) table.Add(entry);
    }
    sums = table.Sort();
  }
  std::vector<UsedKey> keys(sums.size());
  for (size_t i = 0; i < sums.size(); ++i) {
    keys[i] = {sums[i].key, {static_cast<float>(sums[i].uses)}};
  }
  return keys;
}

// `list` has some of the keys of `all`, in the same order.
absl::StatusOr<std::vector<KeyUses>> SelectUses(
    std::span<const UsedKey> all, std::span<const KeyCount> list) {
  std::vector<KeyUses> uses;
  uses.reserve(list.size());
  for (const UsedKey& key : all) {
    if (uses.size() < list.size() && list[uses.size()].key == key.key) {
      uses.push_back(key.uses);
    }
  }
  if (uses.size() == list.size()) return uses;
  return absl::DataLossError("a stored list of uses is out of order");
}

// Sums the parts `first`, `first + workers` and so on.
class PartSummer {
 public:
  PartSummer(const UseCount& count, const UsePlan& plan)
      : count_(count), plan_(plan) {}

  absl::Status Run(uint32_t first) {
    for (part_ = first; part_ < plan_.parts; part_ += count_.work.job.workers) {
      PARAMO_RETURN_IF_ERROR(Advance(/*share_of_part=*/0));
      PARAMO_ASSIGN_OR_RETURN(
          const bool is_done,
          count_.lists.HasReached(Milestone::kSummed, part_));
      if (!is_done) PARAMO_RETURN_IF_ERROR(SumPart());
    }
    progress_.Finish();
    return absl::OkStatus();
  }

 private:
  absl::Status SumPart() {
    std::vector<std::vector<KeyCount>> lists(plan_.shares);
    for (uint32_t share = 0; share < plan_.shares; ++share) {
      PARAMO_ASSIGN_OR_RETURN(lists[share],
                              count_.lists.ReadCounts({share, part_}));
    }
    std::vector<UsedKey> keys = SumLists(lists, plan_.parts);
    PARAMO_RETURN_IF_ERROR(AddEarlierUses(keys));
    for (uint32_t share = 0; share < plan_.shares; ++share) {
      PARAMO_ASSIGN_OR_RETURN(const auto uses, SelectUses(keys, lists[share]));
      PARAMO_RETURN_IF_ERROR(
          count_.lists.WriteUses(plan_, {share, part_}, uses));
      FaultPoint("worker.uses.frozen");
    }
    return count_.lists.Reach(Milestone::kSummed, part_);
  }

  absl::Status AddEarlierUses(std::span<UsedKey> keys) {
    const size_t step =
        plan_.has_tags ? count_.tags.keys_per_call() : keys.size();
    for (size_t at = 0; at < keys.size(); at += step) {
      PARAMO_RETURN_IF_ERROR(Advance(1.0 * at / keys.size()));
      const auto some = keys.subspan(at, std::min(step, keys.size() - at));
      if (plan_.has_tags) PARAMO_RETURN_IF_ERROR(count_.tags.ReadTags(some));
      if (plan_.rule.adds) {
        PARAMO_RETURN_IF_ERROR(count_.tags.ReadWeights(some));
        PARAMO_RETURN_IF_ERROR(count_.released.KeepStartWeights(some));
      }
      summed_keys_ += some.size();
    }
    return absl::OkStatus();
  }

  absl::Status Advance(double share_of_part) {
    PARAMO_RETURN_IF_ERROR(CheckMember(count_.job, count_.stop));
    const size_t workers = count_.work.job.workers;
    const size_t done = part_ / workers;
    const size_t left = (plan_.parts - part_ + workers - 1) / workers;
    return progress_.Advance(summed_keys_,
                             (done + share_of_part) / (done + left));
  }

  const UseCount& count_;
  const UsePlan& plan_;
  PhaseProgress progress_{"summing the counts for model.l2", "keys"};
  uint32_t part_ = 0;
  uint64_t summed_keys_ = 0;
};

absl::StatusOr<TaskState> FindTask(const UseCount& count, Milestone milestone,
                                   uint32_t index) {
  PARAMO_ASSIGN_OR_RETURN(const bool is_done,
                          count.lists.HasReached(milestone, index));
  return is_done ? TaskState::kDone : TaskState::kOpen;
}

}  // namespace

std::vector<uint64_t> FindShareEnds(const Workload& work) {
  const BatchPlan plan = work.job.Plan(work.train->examples());
  const size_t lanes = work.train->shares();
  std::vector<uint64_t> ends(std::min(lanes, plan.data_shards_per_epoch()));
  for (size_t lane = 0; lane < ends.size(); ++lane) {
    const BatchPlan::Range range = plan.LaneOf(lane, lanes);
    ends[lane] = range.begin + range.size;
  }
  return ends;
}

absl::StatusOr<UsePlan> CountUses(const UseCount& count) {
  const size_t shares = FindShareEnds(count.work).size();
  const auto find_share = [&](size_t share) -> absl::StatusOr<TaskState> {
    if (share >= shares) return TaskState::kDone;
    return FindTask(count, Milestone::kCounted, share);
  };
  PARAMO_RETURN_IF_ERROR(
      RunSharedTasks(count.job, count.stop,
                     {"count the keys of share", find_share,
                      [&](size_t share) { return CountShare(count, share); }}));

  PARAMO_ASSIGN_OR_RETURN(const UsePlan plan, count.lists.FetchPlan());
  const size_t workers = count.work.job.workers;
  const auto find_parts = [&](size_t first) -> absl::StatusOr<TaskState> {
    if (first >= plan.parts) return TaskState::kDone;
    const size_t last = first + (plan.parts - 1 - first) / workers * workers;
    return FindTask(count, Milestone::kSummed, last);
  };
  PARAMO_RETURN_IF_ERROR(RunSharedTasks(
      count.job, count.stop,
      {"sum the counts of task", find_parts,
       [&](size_t first) { return PartSummer(count, plan).Run(first); }}));
  return plan;
}

}  // namespace paramo
