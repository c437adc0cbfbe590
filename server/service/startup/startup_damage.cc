#include "server/service/startup/startup_damage.h"

#include <algorithm>
#include <map>
#include <optional>
#include <utility>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/strings/str_split.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/v1/cluster.pb.h"
#include "server/service/peers/replica_io.h"
#include "server/service/startup/stored_rows.h"

namespace paramo {
namespace {

// By kind. A value is the shards' ids, separated by commas, a space and the
// cause.
constexpr std::array<const char*, 2> kDamageKeys = {"damaged/log",
                                                    "damaged/rows"};

std::string EncodeDamage(const Damage& damage) {
  return absl::StrCat(absl::StrJoin(damage.shards, ","), " ", damage.cause);
}

absl::StatusOr<Damage> ReadDamage(const MetaStore& meta, const char* key) {
  PARAMO_ASSIGN_OR_RETURN(const std::optional<std::string> value,
                          meta.Get(key));
  if (!value) return Damage();
  const std::pair<std::string, std::string> parts =
      absl::StrSplit(*value, absl::MaxSplits(' ', 1));
  Damage damage = {{}, parts.second};
  for (const auto word : absl::StrSplit(parts.first, ',', absl::SkipEmpty())) {
    ShardId shard = 0;
    if (absl::SimpleAtoi(word, &shard)) damage.shards.insert(shard);
  }
  return damage;
}

bool NamesEarlierIncarnation(const ClusterView& view, ShardId shard,
                             const ReplicaId& self) {
  if (shard >= view.shards.size()) return false;
  const std::vector<ReplicaId>& in_sync = view.shards[shard].config.in_sync;
  return !std::ranges::contains(in_sync, self) &&
         std::ranges::contains(in_sync, self.server, &ReplicaId::server);
}

}  // namespace

// The first cause stays, because later ones often follow from it.
absl::Status StartupDamage::Note(MetaStore& meta, Kind kind, Damage damage) {
  if (damage.shards.empty()) return absl::OkStatus();
  const char* key = kDamageKeys[static_cast<size_t>(kind)];
  PARAMO_ASSIGN_OR_RETURN(Damage noted, ReadDamage(meta, key));
  noted.Add(damage);
  return meta.Put(key, EncodeDamage(noted));
}

std::set<ShardId> StartupDamage::AllShards(uint32_t count) {
  std::set<ShardId> shards;
  for (ShardId id = 0; id < (count > 0 ? count : kShardsMax); ++id) {
    shards.insert(shards.end(), id);
  }
  return shards;
}

absl::Status StartupDamage::Load() {
  MutexLock lock(mu_);
  for (size_t i = 0; i < noted_.size(); ++i) {
    PARAMO_ASSIGN_OR_RETURN(noted_[i], ReadDamage(meta_, kDamageKeys[i]));
  }
  PARAMO_ASSIGN_OR_RETURN(stopped_.shards, ReplicaIo::EndedShards(meta_));
  // A server that lost both stores has noted every possible shard as lost, and
  // no repair removes the notes of those that the cluster does not have.
  PARAMO_ASSIGN_OR_RETURN(const v1::ClusterState last, LastClusterState(meta_));
  if (const uint32_t count = last.shard_count(); count > 0) {
    std::erase_if(stopped_.shards, [&](ShardId id) { return id >= count; });
  }
  stopped_.cause = "a replica had stopped or was being deleted";
  return absl::OkStatus();
}

bool StartupDamage::Has(Kind kind, ShardId shard) const {
  MutexLock lock(mu_);
  return noted_[static_cast<size_t>(kind)].shards.contains(shard);
}

Damage StartupDamage::Get() const {
  MutexLock lock(mu_);
  Damage all = noted_[static_cast<size_t>(Kind::kRows)];
  all.Add(noted_[static_cast<size_t>(Kind::kLog)]);
  all.Add(stopped_);
  return all;
}

void StartupDamage::Settle(const ClusterView& view, const ReplicaId& self) {
  const auto settled = [&](ShardId shard) {
    return !NamesEarlierIncarnation(view, shard, self);
  };
  std::map<std::string, std::string> entries;
  {
    MutexLock lock(mu_);
    std::erase_if(stopped_.shards, settled);
    for (Damage& damage : noted_) {
      unsaved_ |= std::erase_if(damage.shards, settled) > 0;
    }
    for (size_t i = 0; unsaved_ && i < noted_.size(); ++i) {
      entries[kDamageKeys[i]] = EncodeDamage(noted_[i]);
    }
  }
  // After an error, the next view tries again.
  if (unsaved_) unsaved_ = !meta_.PutAll(entries).ok();
  if (!std::exchange(logged_, true)) LogWhatWaits(view, self);
}

void StartupDamage::LogWhatWaits(const ClusterView& view,
                                 const ReplicaId& self) const {
  const Damage damage = Get();
  std::set<uint32_t> others;
  size_t alone = 0;
  for (const ShardId shard : damage.shards) {
    const std::vector<ReplicaId>& in_sync = view.shards[shard].config.in_sync;
    alone += in_sync.size() == 1 ? 1 : 0;
    for (const ReplicaId& replica : in_sync) others.insert(replica.server);
  }
  others.erase(self.server);
  if (!others.empty()) {
    LogWarning(
        "%d shards wait for the replicas on server %s, and are then repaired "
        "from them; if those are lost too, run `paramo cluster recover`",
        damage.shards.size() - alone, absl::StrJoin(others, ", "));
  }
  if (alone > 0) {
    LogError(
        "%d shards stay offline, because no other replica is in sync and this "
        "one is incomplete (%s). Put the missing files back if you have them. "
        "`paramo cluster recover --yes-lose-data` then continues with what is "
        "there and accepts the loss of the rest",
        alone, damage.cause);
  }
}

}  // namespace paramo
