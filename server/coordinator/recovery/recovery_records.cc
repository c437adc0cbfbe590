#include "server/coordinator/recovery/recovery_records.h"

#include <algorithm>
#include <array>
#include <set>
#include <span>
#include <utility>

#include "absl/functional/function_ref.h"
#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/slice.h"
#include "common/base/status.h"
#include "common/routing/lineage.h"
#include "common/routing/losses.h"
#include "paramo/v1/stored.pb.h"

namespace paramo {
namespace {

// With 4,096 shards and tables, the full lists take about 0.6 MB.
constexpr int kLossesKept = 16;
constexpr int kErasuresKept = 8;
// The shards of one outage return one by one, and share a record.
constexpr absl::Duration kSameLossTime = absl::Minutes(1);
constexpr absl::Duration kSaveCommittedPeriod = absl::Seconds(10);

using IdList = google::protobuf::RepeatedField<uint32_t>;

void AddSortedIds(std::span<const uint32_t> more, IdList& ids) {
  std::set<uint32_t> all(ids.begin(), ids.end());
  all.insert(more.begin(), more.end());
  ids.Assign(all.begin(), all.end());
}

// Returns whether an entry was removed.
template <typename List, typename Condition>
bool RemoveEntries(List& list, const Condition& condition) {
  const int size = list.size();
  list.erase(std::remove_if(list.begin(), list.end(), condition), list.end());
  return list.size() != size;
}

bool CanLosePushes(const v1::Table& table, v1::DataLoss::Cause cause) {
  switch (table.spec().durability()) {
    case v1::DURABILITY_REPLICATED:
      return true;
    case v1::DURABILITY_SYNCED:
      return cause >= v1::DataLoss::INCOMPLETE_COPY;
    default:
      return cause >= v1::DataLoss::UNSYNCED_WRITES;
  }
}

void MergeLoss(const v1::DataLoss& later, v1::DataLoss& loss) {
  loss.set_id(later.id());
  loss.set_cause(std::max(loss.cause(), later.cause()));
  AddSortedIds(SpanOf(later.shards()), *loss.mutable_shards());
  AddSortedIds(SpanOf(later.tables()), *loss.mutable_tables());
  AddSortedIds(SpanOf(later.tables_to_erase_again()),
               *loss.mutable_tables_to_erase_again());
}

// A shard that loses data again belongs to another outage.
bool SharesShard(const v1::DataLoss& a, const v1::DataLoss& b) {
  return std::ranges::any_of(a.shards(), [&](uint32_t shard) {
    return std::ranges::binary_search(b.shards(), shard);
  });
}

bool RemoveErasedTables(v1::StoredCluster& cluster,
                        absl::FunctionRef<bool(uint32_t)> condition) {
  bool has_changed = false;
  for (v1::Erasure& erasure : *cluster.mutable_erasures()) {
    has_changed |= RemoveEntries(*erasure.mutable_tables(), condition);
  }
  RemoveEntries(*cluster.mutable_erasures(),
                [](const v1::Erasure& one) { return one.tables().empty(); });
  return has_changed;
}

absl::Status CheckErasure(const v1::RecordErasureRequest& request,
                          const v1::ClusterState& state,
                          const std::vector<ReplicaSet>& sets) {
  if (std::cmp_not_equal(request.shards_size(), sets.size())) {
    return absl::InvalidArgumentError(absl::StrCat("expected the positions of ",
                                                   sets.size(), " shards, not ",
                                                   request.shards_size()));
  }
  if (ListTableNames(state, std::array{request.table()}).empty()) {
    return absl::NotFoundError(
        absl::StrCat("there is no table with id ", request.table()));
  }
  for (int shard = 0; shard < request.shards_size(); ++shard) {
    const ReplicaSet& set = sets[shard];
    if (!set.conflicting.empty()) {
      return absl::AbortedError(absl::StrCat(
          "server ", *set.conflicting.begin(),
          " keeps a conflicting copy of shard ", shard,
          ", which cannot be erased; choose a copy as `paramo status` "
          "describes, and repeat the erasure"));
    }
    if (request.shards(shard).history() != set.history) {
      return absl::AbortedError(absl::StrCat(
          "shard ", shard, " was recovered meanwhile; repeat the erasure"));
    }
  }
  return absl::OkStatus();
}

}  // namespace

std::vector<ShardLoss> ListShardsOfMissing(const v1::ClusterState& state,
                                           std::span<const uint32_t> missing) {
  const auto is_missing = [&](const v1::Replica& replica) {
    return std::ranges::contains(missing, replica.server());
  };
  std::vector<ShardLoss> losses;
  for (const v1::Shard& shard : state.shards()) {
    // A shard without any present replica stays offline, and has lost nothing.
    if (std::ranges::any_of(shard.in_sync(), is_missing) &&
        !std::ranges::all_of(shard.in_sync(), is_missing)) {
      losses.push_back({shard.id(), LossCause::kIncompleteCopy});
    }
  }
  return losses;
}

void RecoveryRecords::Load(const std::vector<ReplicaSet>& sets,
                           ShardEvidence& evidence) const {
  ShardId shard = 0;
  for (const v1::CommitPosition& position : cluster_.committed()) {
    if (shard == sets.size()) break;
    evidence.NoteCommitted(shard, sets[shard], ReadCommitPosition(position));
    ++shard;
  }
  evidence.SetErased(ComputeErased());
}

bool RecoveryRecords::SaveCommittedIfDue(const ShardEvidence& evidence,
                                         absl::Duration now) {
  if (now - saved_at_ < kSaveCommittedPeriod) return false;
  saved_at_ = now;
  return SaveCommitted(evidence);
}

bool RecoveryRecords::SaveCommitted(const ShardEvidence& evidence) {
  std::vector<CommitPosition> stored;
  for (const v1::CommitPosition& position : cluster_.committed()) {
    stored.push_back(ReadCommitPosition(position));
  }
  stored.resize(evidence.committed().size());
  if (stored == evidence.committed()) return false;
  cluster_.clear_committed();
  for (const CommitPosition& position : evidence.committed()) {
    FillCommitPosition(position, *cluster_.add_committed());
  }
  return true;
}

void RecoveryRecords::AddLosses(std::span<const ShardLoss> losses,
                                const v1::ClusterState& state, absl::Time date,
                                absl::Duration now, ShardEvidence& evidence) {
  v1::DataLoss added;
  for (const ShardLoss& loss : losses) {
    added.set_cause(
        std::max(added.cause(), static_cast<v1::DataLoss::Cause>(loss.cause)));
    added.add_shards(loss.shard);
    AddSortedIds(UndoErasures(loss), *added.mutable_tables_to_erase_again());
  }
  evidence.SetErased(ComputeErased());
  for (const v1::Table& table : state.tables()) {
    if (CanLosePushes(table, added.cause())) added.add_tables(table.id());
  }
  if (added.tables().empty()) return;
  AddSortedIds({}, *added.mutable_shards());
  AddSortedIds({}, *added.mutable_tables());
  cluster_.set_newest_loss(cluster_.newest_loss() + 1);
  added.set_id(cluster_.newest_loss());
  added.set_unix_ms(absl::ToUnixMillis(date));
  auto& all = *cluster_.mutable_losses();
  const bool is_recent =
      now - std::exchange(newest_loss_at_, now) < kSameLossTime;
  if (is_recent && !all.empty() && !SharesShard(added, *all.rbegin())) {
    return MergeLoss(added, *all.rbegin());
  }
  LogWarning("%s", SummarizeLoss(
                       added, ListTableNames(state, SpanOf(added.tables()))));
  *all.Add() = std::move(added);
  if (all.size() <= kLossesKept) return;
  MergeLoss(all[1], all[0]);
  all.DeleteSubrange(1, 1);
}

// The shard's log continues from the copy, so the erasure moves back to the
// copy's end. A copy that is older still lacks the erasure again.
std::vector<uint32_t> RecoveryRecords::UndoErasures(const ShardLoss& loss) {
  std::vector<uint32_t> tables;
  if (!loss.unchecked_end) return tables;
  for (v1::Erasure& erasure : *cluster_.mutable_erasures()) {
    if (!PredatesErasure(erasure, loss.shard, loss.unchecked_end->epoch,
                         loss.unchecked_end->lsn)) {
      continue;
    }
    const int shard = static_cast<int>(loss.shard);
    erasure.set_epochs(
        shard, std::min(erasure.epochs(shard), loss.unchecked_end->epoch));
    // With an LSN of at least 1, a copy of another history still predates it.
    erasure.set_lsns(shard,
                     std::min(erasure.lsns(shard),
                              std::max<Lsn>(loss.unchecked_end->lsn, 1)));
    if (loss.is_empty) continue;
    tables.insert(tables.end(), erasure.tables().begin(),
                  erasure.tables().end());
  }
  return tables;
}

void RecoveryRecords::Acknowledge(std::span<const uint64_t> ids) {
  RemoveEntries(*cluster_.mutable_losses(), [&](const v1::DataLoss& loss) {
    return std::ranges::contains(ids, loss.id());
  });
}

absl::Status RecoveryRecords::AddErasure(
    const v1::RecordErasureRequest& request, const v1::ClusterState& state,
    const std::vector<ReplicaSet>& sets, ShardEvidence& evidence) {
  PARAMO_RETURN_IF_ERROR(CheckErasure(request, state, sets));
  // Positions never fall along the list, even if two requests overtake.
  const std::vector<CopyEnd> earlier = ComputeErased();
  RemoveErasedTables(cluster_,
                     [&](uint32_t table) { return table == request.table(); });
  auto& all = *cluster_.mutable_erasures();
  v1::Erasure& added = *all.Add();
  added.add_tables(request.table());
  for (int shard = 0; shard < request.shards_size(); ++shard) {
    added.add_epochs(
        std::max(earlier[shard].epoch, evidence.committed()[shard].epoch));
    added.add_lsns(std::max(earlier[shard].lsn, request.shards(shard).lsn()));
  }
  if (all.size() > kErasuresKept) {
    AddSortedIds(SpanOf(all[0].tables()), *all[1].mutable_tables());
    all.DeleteSubrange(0, 1);
  }
  evidence.SetErased(ComputeErased());
  return absl::OkStatus();
}

bool RecoveryRecords::ForgetDroppedTables(const v1::ClusterState& state,
                                          ShardEvidence& evidence) {
  const bool has_changed = RemoveErasedTables(
      cluster_, [&](uint32_t table) { return IsTableDropped(state, table); });
  if (has_changed) evidence.SetErased(ComputeErased());
  return has_changed;
}

std::vector<CopyEnd> RecoveryRecords::ComputeErased() const {
  std::vector<CopyEnd> ends(cluster_.shard_count());
  for (const v1::Erasure& erasure : cluster_.erasures()) {
    const int count = std::min({erasure.epochs_size(), erasure.lsns_size(),
                                static_cast<int>(ends.size())});
    for (int shard = 0; shard < count; ++shard) {
      ends[shard].epoch = std::max(ends[shard].epoch, erasure.epochs(shard));
      ends[shard].lsn = std::max(ends[shard].lsn, erasure.lsns(shard));
    }
  }
  return ends;
}

void RecoveryRecords::FillState(v1::ClusterState& state) const {
  *state.mutable_losses() = cluster_.losses();
  *state.mutable_erasures() = cluster_.erasures();
}

}  // namespace paramo
