#include "server/coordinator/jobs/data_shards.h"

#include <algorithm>
#include <span>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/slice.h"
#include "paramo/v1/stored.pb.h"

namespace paramo {
namespace {

uint64_t DivideUp(uint64_t a, uint64_t b) { return a / b + (a % b != 0); }

}  // namespace

uint64_t DataPlan::BatchesPerEpoch() const {
  return examples == 0 ? 0 : DivideUp(examples, batch);
}

uint64_t DataPlan::ShardsPerEpoch() const {
  return DivideUp(BatchesPerEpoch(), batches_per_shard);
}

uint32_t DataPlan::BatchesOf(uint64_t shard) const {
  uint64_t first = shard % ShardsPerEpoch() * batches_per_shard;
  return static_cast<uint32_t>(
      std::min<uint64_t>(batches_per_shard, BatchesPerEpoch() - first));
}

DataShards::DataShards(const DataPlan& plan) : plan_(plan) {
  // Other plans have a single owner, whom everybody shares.
  uint32_t owners = plan.owned || plan.in_shares ? plan.workers : 1;
  for (uint32_t owner = 0; owner < owners; ++owner) next_.push_back(owner);
}

WorkerId DataShards::OwnerOf(uint64_t shard) const {
  return static_cast<WorkerId>(shard % next_.size());
}

absl::Status DataShards::Report(WorkerId worker,
                                const std::vector<DataPlace>& places) {
  for (const DataPlace& place : places) {
    if (place.shard < plan_.Shards() &&
        place.batches_done <= plan_.BatchesOf(place.shard)) {
      continue;
    }
    return absl::InvalidArgumentError(absl::StrCat(
        "position ", place.shard, ":", place.batches_done, " does not exist; ",
        "the job has ", plan_.Shards(), " data shards of at most ",
        plan_.batches_per_shard, " batches"));
  }
  for (const DataPlace& place : places) {
    auto held = leased_.find({worker, place.shard});
    if (held == leased_.end()) continue;
    held->second.end_clock = std::max(held->second.end_clock, place.end_clock);
    held->second.finished |= place.finished;
    if (place.finished && held->second.end_clock == 0) {
      Release(held);
      ++finished_;
    } else {
      held->second.batches_done =
          std::max(held->second.batches_done, place.batches_done);
    }
  }
  LimitUnconfirmed(worker);
  return absl::OkStatus();
}

// A worker may read any number of shards within one step. Beyond the limit the
// oldest count as finished, which bounds the stored entry.
void DataShards::LimitUnconfirmed(WorkerId worker) {
  size_t held = HeldBy(worker);
  for (auto it = FirstOf(worker);
       it != FirstOf(worker + 1) && held > 2 * kRoundsAheadMax;) {
    if (!it->second.finished) {
      ++it;
      continue;
    }
    it = Release(it);
    ++finished_;
    --held;
  }
}

void DataShards::Confirm(WorkerClock open_round) {
  for (auto it = leased_.begin(); it != leased_.end();) {
    const bool done = it->second.finished && it->second.end_clock <= open_round;
    finished_ += done ? 1 : 0;
    it = done ? Release(it) : std::next(it);
  }
}

std::vector<DataPlace> DataShards::Lease(WorkerId worker,
                                         const std::vector<DataPlace>& named,
                                         size_t want, const IsGone& is_gone) {
  std::vector<DataPlace> leases;
  size_t held_count = 0;
  for (auto it = FirstOf(worker); it != FirstOf(worker + 1); ++it) {
    const uint64_t shard = it->first.second;
    const Held& held = it->second;
    if (held.finished) continue;
    ++held_count;
    uint64_t wanted = shard;
    bool known = std::any_of(
        named.begin(), named.end(),
        [wanted](const DataPlace& place) { return place.shard == wanted; });
    if (!known) leases.push_back({shard, held.batches_done, false});
  }
  DataPlace taken;
  while (held_count < want && TakeLowest(worker, is_gone, taken)) {
    leases.push_back(taken);
    ++held_count;
  }
  return leases;
}

bool DataShards::MayTake(WorkerId worker, uint64_t shard,
                         const IsGone& is_gone) const {
  if (OwnerOf(shard) == worker) return true;
  if (!plan_.owned && next_.size() == 1) return true;
  const bool gone = is_gone && is_gone(OwnerOf(shard));
  if (plan_.owned) return gone;
  // The second term covers the shards that the ranks lease ahead.
  const uint64_t lag = std::min(plan_.Shards() / 16, plan_.ShardsPerEpoch()) +
                       2 * kDataShardLeasesAhead * next_.size();
  return shard + lag < next_[worker] ||
         (gone && next_[worker] >= plan_.Shards());
}

bool DataShards::TakeLowest(WorkerId worker, const IsGone& is_gone,
                            DataPlace& taken) {
  uint64_t lowest = plan_.Shards();
  uint32_t batches_done = 0;
  for (const auto& [shard, done] : returned_) {
    if (!MayTake(worker, shard, is_gone)) continue;
    lowest = shard;
    batches_done = done;
    break;
  }
  std::span<const uint64_t> candidates = next_;
  if (plan_.owned && !is_gone) candidates = SliceUpTo(candidates, worker, 1);
  for (uint64_t shard : candidates) {
    if (shard < lowest && MayTake(worker, shard, is_gone)) {
      lowest = shard;
      batches_done = 0;
    }
  }
  if (lowest == plan_.Shards()) return false;
  if (returned_.erase(lowest) == 0) next_[OwnerOf(lowest)] += next_.size();
  Hold(worker, lowest, {batches_done, batches_done});
  taken = {lowest, batches_done, false};
  return true;
}

void DataShards::Return(WorkerId worker) {
  for (auto it = FirstOf(worker); it != FirstOf(worker + 1);) {
    if (it->second.end_clock != 0) {
      ++it;
      continue;
    }
    uint32_t done = it->second.batches_done;
    batches_repeated_ += plan_.BatchesOf(it->first.second) - done;
    returned_[it->first.second] = done;
    it = Release(it);
  }
}

void DataShards::Rewind(WorkerId worker, WorkerClock first_without) {
  for (auto it = FirstOf(worker); it != FirstOf(worker + 1);) {
    const Held& held = it->second;
    if (held.end_clock == 0) {
      ++it;
      continue;
    }
    const uint32_t batches = plan_.BatchesOf(it->first.second);
    const uint64_t unapplied =
        held.end_clock - std::min(held.end_clock, first_without);
    uint32_t done = batches - static_cast<uint32_t>(std::min<uint64_t>(
                                  unapplied, batches - held.first_batch));
    // Only under an owned plan does every closed round include every member.
    if (!plan_.owned) {
      done = std::min(done, held.batches_done);
      batches_repeated_ += batches - done;
    }
    if (done == batches) {
      ++finished_;
    } else {
      returned_[it->first.second] = done;
    }
    it = Release(it);
  }
}

void DataShards::Hold(WorkerId worker, uint64_t shard, const Held& held) {
  leased_[{worker, shard}] = held;
  holders_.insert(worker);
}

DataShards::Leases::iterator DataShards::Release(Leases::iterator lease) {
  if (HeldBy(lease->first.first) == 1) holders_.erase(lease->first.first);
  return leased_.erase(lease);
}

size_t DataShards::HeldBy(WorkerId worker) const {
  return static_cast<size_t>(std::distance(
      leased_.lower_bound({worker, 0}), leased_.lower_bound({worker + 1, 0})));
}

bool DataShards::Exhausted(WorkerId worker) const {
  return plan_.Shards() - finished_ == HeldBy(worker);
}

bool DataShards::HasProgress() const {
  return finished_ > 0 || std::ranges::any_of(returned_, [](const auto& shard) {
           return shard.second > 0;
         });
}

std::string DataShards::Serialise() const {
  v1::StoredDataShards stored;
  for (uint64_t next : next_) stored.add_next(next);
  for (const auto& [key, held] : leased_) {
    const auto [worker, shard] = key;
    v1::StoredDataShards::Lease* lease = stored.add_leases();
    lease->set_worker(worker);
    lease->mutable_position()->set_data_shard(shard);
    lease->mutable_position()->set_batches_done(held.batches_done);
    lease->mutable_position()->set_end_clock(held.end_clock);
    lease->mutable_position()->set_finished(held.finished);
    lease->set_first_batch(held.first_batch);
  }
  for (const auto& [shard, done] : returned_) {
    v1::DataPosition* position = stored.add_returned();
    position->set_data_shard(shard);
    position->set_batches_done(done);
  }
  stored.set_finished(finished_);
  stored.set_clock(clock_);
  stored.set_batches_repeated(batches_repeated_);
  return stored.SerializeAsString();
}

absl::Status DataShards::Load(absl::string_view bytes) {
  v1::StoredDataShards stored;
  const bool parsed =
      stored.ParseFromArray(bytes.data(), static_cast<int>(bytes.size()));
  // A stored entry may give a free plan in shares a single owner.
  if (!plan_.owned && stored.next_size() == 1) next_.resize(1);
  if (!parsed || static_cast<size_t>(stored.next_size()) != next_.size()) {
    return absl::DataLossError("unreadable data shard entry");
  }
  next_.assign(stored.next().begin(), stored.next().end());
  leased_.clear();
  holders_.clear();
  returned_.clear();
  for (const v1::StoredDataShards::Lease& lease : stored.leases()) {
    Hold(lease.worker(), lease.position().data_shard(),
         {lease.position().batches_done(), lease.first_batch(),
          lease.position().end_clock(), lease.position().finished()});
  }
  for (const v1::DataPosition& position : stored.returned()) {
    returned_[position.data_shard()] = position.batches_done();
  }
  finished_ = stored.finished();
  clock_ = stored.clock();
  batches_repeated_ = stored.batches_repeated();
  return absl::OkStatus();
}

}  // namespace paramo
