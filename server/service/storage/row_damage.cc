#include "server/service/storage/row_damage.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo {
namespace {

constexpr char kNoIntactReplica[] =
    "No other replica is intact. Tables that are wholly in memory are written "
    "again; restore any other table from a snapshot. A restart before that "
    "loses the whole shard";

constexpr char kRepairable[] =
    "It is repaired as soon as an intact replica is up; check the disk";

constexpr char kUnusedCopy[] =
    "This copy of the shard is not in use, and is replaced before any new use; "
    "check the disk";

const v1::Server* FindServer(const ClusterView& view, uint32_t id) {
  for (const v1::Server& server : view.state->servers()) {
    if (server.id() == id) return &server;
  }
  return nullptr;
}

}  // namespace

RowDamage::RowDamage(RowStore& rows,
                     std::function<void(const absl::Status&)> restart)
    : rows_(rows), restart_(std::move(restart)) {
  rows.SetDamageHandler(std::bind_front(&RowDamage::OnRunDamaged, this));
}

// UNAVAILABLE makes clients retry, and they then find the intact replica.
absl::Status RowDamage::OnRunDamaged(ShardId shard, const std::string& path,
                                     const absl::Status& cause) {
  MutexLock lock(mu_);
  const bool repairable = HasIntactPeer(shard, /*running=*/false);
  run_cause_ = std::string(cause.message());
  // A server keeps the rows of a shard that has moved away.
  const bool unused = repairable && !IsNamed(shard);
  awaits_repair_ |= !unused;
  if (logged_paths_.insert(path).second) {
    const char* outlook = repairable ? kRepairable : kNoIntactReplica;
    LogError("%s (shard %d). %s", cause.message(), shard,
             unused ? kUnusedCopy : outlook);
  }
  if (!repairable) return cause;
  return absl::UnavailableError(absl::StrCat(
      cause.message(), "; shard ", shard, " is moving to an intact replica"));
}

void RowDamage::OnStoreDamaged(const absl::Status& cause) {
  MutexLock lock(mu_);
  if (!store_cause_.ok()) return;
  store_cause_ = cause;
  LogError(
      "the store is damaged: %s. The server restarts to repair it once every "
      "shard has an intact replica elsewhere; without one, take a snapshot now",
      cause.message());
  RestartIfSafe();
}

bool RowDamage::store_damaged() const {
  MutexLock lock(mu_);
  return !store_cause_.ok();
}

void RowDamage::OnView(std::shared_ptr<const ClusterView> view,
                       const ReplicaId& self) {
  MutexLock lock(mu_);
  view_ = std::move(view);
  self_ = self;
  RestartIfSafe();
}

Damage RowDamage::Poll() {
  MutexLock lock(mu_);
  Damage damage = {{}, run_cause_};
  if (!store_cause_.ok()) {
    damage.cause = std::string(store_cause_.message());
    for (ShardId id = 0; view_ != nullptr && id < view_->shards.size(); ++id) {
      damage.shards.insert(id);
    }
  } else if (rows_.has_damaged_runs()) {
    // A reader that has marked a run is about to give the cause.
    if (run_cause_.empty()) return {};
    for (const auto& [shard, table] : rows_.DamagedTables()) {
      damage.shards.insert(shard);
    }
  } else {
    run_cause_.clear();
  }
  for (auto it = damage.shards.begin(); it != damage.shards.end();) {
    it = IsNamed(*it) ? std::next(it) : damage.shards.erase(it);
  }
  if (view_ != nullptr && store_cause_.ok() &&
      std::exchange(awaits_repair_, !damage.shards.empty()) &&
      damage.shards.empty()) {
    LogInfo("the damaged rows have been replaced");
  }
  return damage;
}

bool RowDamage::IsNamed(ShardId shard) const {
  if (view_ == nullptr || shard >= view_->shards.size()) return false;
  const ShardConfig& config = view_->shards[shard].config;
  return std::ranges::contains(config.in_sync, self_) ||
         std::ranges::contains(config.learners, self_);
}

bool RowDamage::IsReported(uint32_t server, ShardId shard) const {
  const v1::Server* entry = FindServer(*view_, server);
  return entry != nullptr &&
         std::ranges::contains(entry->damaged_shards(), shard);
}

bool RowDamage::HasIntactPeer(ShardId shard, bool running) const {
  if (view_ == nullptr || shard >= view_->shards.size()) return false;
  for (const ReplicaId& peer : view_->shards[shard].config.in_sync) {
    const v1::Server* server = FindServer(*view_, peer.server);
    if (peer.server == self_.server || server == nullptr ||
        server->incarnation() != peer.incarnation ||
        IsReported(peer.server, shard)) {
      continue;
    }
    if (!running ||
        (server->status() == v1::SERVER_STATUS_UP && !server->stopping())) {
      return true;
    }
  }
  return false;
}

// Waits until the cluster state shows this server's report. Of two damaged
// servers, the later one then sees the report of the other, and stays.
void RowDamage::RestartIfSafe() {
  if (store_cause_.ok() || view_ == nullptr || !restart_) return;
  for (ShardId shard = 0; shard < view_->shards.size(); ++shard) {
    if (IsNamed(shard) && !(IsReported(self_.server, shard) &&
                            HasIntactPeer(shard, /*running=*/true))) {
      return;
    }
  }
  std::exchange(restart_, nullptr)(store_cause_);
}

}  // namespace paramo
