#include "client/model/erasure/cluster_purge.h"

#include <algorithm>
#include <optional>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/clock/deadline.h"
#include "paramo/v1/admin.pb.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo::model {
namespace {

// Errors: UNAVAILABLE unless every shard has a primary of its current epoch
absl::StatusOr<v1::PurgeRequest> FetchPurgePositions(
    client::Control& control, const v1::ClusterState& state,
    absl::Duration timeout) {
  v1::PurgeRequest request;
  for (int i = 0; i < state.shards_size(); ++i) request.add_shards();
  for (const v1::Server& server : state.servers()) {
    if (server.status() != v1::SERVER_STATUS_UP) continue;
    const auto stats = control.Stats(server.address(), timeout);
    if (!stats.ok()) continue;
    for (const v1::ShardStats& shard : (*stats)->shards()) {
      const int id = static_cast<int>(shard.shard());
      if (id < 0 || id >= state.shards_size() ||
          shard.epoch() != state.shards(id).epoch()) {
        continue;
      }
      v1::PurgeRequest::Position& position = *request.mutable_shards(id);
      position.set_epoch(shard.epoch());
      position.set_history(shard.history());
      position.set_lsn(shard.lsn());
    }
  }
  for (int id = 0; id < request.shards_size(); ++id) {
    if (request.shards(id).epoch() != 0) continue;
    return absl::UnavailableError(
        absl::StrCat("no primary of shard ", id,
                     " responds; `paramo shard describe ", id, "` says why"));
  }
  return request;
}

// Lets recoveries recognize a copy that still has the erased rows.
absl::Status RecordPurgePositions(client::Control& control,
                                  const v1::PurgeRequest& purge,
                                  absl::Duration timeout) {
  v1::RecordErasureRequest request;
  request.set_table(purge.table());
  for (const v1::PurgeRequest::Position& shard : purge.shards()) {
    v1::CommitPosition& position = *request.add_shards();
    position.set_history(shard.history());
    position.set_lsn(shard.lsn());
  }
  return control.RecordErasure(request, timeout);
}

// Returns the id of the table's newest loss, or 0.
uint64_t FindNewestLoss(const v1::ClusterState& state, uint32_t table) {
  uint64_t id = 0;
  for (const v1::DataLoss& loss : state.losses()) {
    if (std::ranges::binary_search(loss.tables(), table)) id = loss.id();
  }
  return id;
}

// The purge of one server.
class ServerPurge {
 public:
  ServerPurge(const v1::Server& server, const Patience& patience)
      : server_(server),
        patience_(patience),
        answered_at_(clock_.Now()),
        noted_at_(answered_at_) {
    if (server.status() == v1::SERVER_STATUS_UP) return;
    reason_ = IsRetired() ? "it is down; wipe its data directory"
                          : "it is down; start it and repeat this command";
  }

  // Returns whether the purge has ended, in whatever way.
  bool Poll(client::Control& control, const v1::PurgeRequest& request) {
    if (reason_) return true;
    const auto reply = control.Purge(server_.address(), request, timeout_);
    if (reply.ok()) {
      OnReply(**reply);
    } else {
      OnError(reply.status());
    }
    return reason_.has_value();
  }

  void AddIfUnpurged(std::vector<UnpurgedServer>& servers) const {
    const std::string reason = reason_.value_or(
        absl::StrCat("it was still ", activity_, " when --wait ended"));
    if (reason.empty()) return;
    servers.push_back({server_.id(), server_.address(), reason, IsRetired()});
  }

 private:
  bool IsRetired() const {
    return server_.status() != v1::SERVER_STATUS_UP &&
           (server_.drained() || server_.replaced_by() != 0);
  }

  void OnReply(const v1::PurgeReply& reply) {
    answered_at_ = clock_.Now();
    activity_ = Printable(reply.activity());
    if (reply.done() && reply.kept_paths().empty()) {
      reason_ = "";
    } else if (reply.done()) {
      reason_ = absl::StrCat(
          "it keeps damaged files; delete ",
          Printable(absl::StrJoin(reply.kept_paths(), " and "), 4096));
    } else if (answered_at_ - noted_at_ >= Patience::kNotePeriod) {
      noted_at_ = answered_at_;
      patience_.Note(absl::StrCat("server ", server_.id(), " is ", activity_));
    }
  }

  void OnError(const absl::Status& error) {
    // gRPC may report a call as cancelled if the server dies during it.
    const bool may_pass = absl::IsUnavailable(error) ||
                          absl::IsDeadlineExceeded(error) ||
                          absl::IsCancelled(error);
    if (!may_pass || clock_.Now() - answered_at_ >= timeout_) {
      reason_ = Printable(error.message(), 1024);
    }
  }

  const v1::Server& server_;
  const Patience& patience_;
  const Clock& clock_ = patience_.clock();
  const absl::Duration timeout_ = patience_.timeout();
  absl::Duration answered_at_;
  absl::Duration noted_at_;
  std::string activity_ = "not responding";
  std::optional<std::string> reason_;  // set at the end; empty for success
};

absl::StatusOr<std::vector<UnpurgedServer>> PurgeServers(
    client::Control& control, const v1::ClusterState& state,
    const v1::PurgeRequest& request, const Deadline& deadline,
    const Patience& patience) {
  std::vector<ServerPurge> purges;
  for (const v1::Server& server : state.servers()) {
    purges.emplace_back(server, patience);
  }
  bool ended = false;
  do {
    PARAMO_RETURN_IF_ERROR(patience.CheckWanted());
    ended = true;
    for (ServerPurge& purge : purges) ended &= purge.Poll(control, request);
  } while (!ended && deadline.SleepBeforeRetry(Patience::kPollPeriod));
  std::vector<UnpurgedServer> unpurged;
  for (const ServerPurge& purge : purges) purge.AddIfUnpurged(unpurged);
  return unpurged;
}

bool HaveSameEpochs(const v1::ClusterState& a, const v1::ClusterState& b) {
  return std::equal(a.shards().begin(), a.shards().end(), b.shards().begin(),
                    b.shards().end(),
                    [](const v1::Shard& x, const v1::Shard& y) {
                      return x.epoch() == y.epoch();
                    });
}

}  // namespace

// A server that gets a shard during its purge may receive old records from the
// primary's log, so a change of any shard's replicas repeats the purge.
absl::StatusOr<std::vector<UnpurgedServer>> PurgeCluster(
    client::Control& control, uint32_t table, const Patience& patience) {
  const absl::Duration timeout = patience.timeout();
  const Deadline deadline = patience.StartWait();
  Deadline failover = deadline.Within(timeout);
  std::optional<uint64_t> known_loss;
  while (true) {
    PARAMO_ASSIGN_OR_RETURN(const auto before, control.State(timeout));
    const uint64_t loss = FindNewestLoss(*before, table);
    if (loss > known_loss.value_or(loss)) {
      return absl::AbortedError(
          "a recovery may have undone the deletions; repeat them and this "
          "command");
    }
    known_loss = loss;
    auto request = FetchPurgePositions(control, *before, timeout);
    if (!request.ok()) {
      if (failover.SleepBeforeRetry(Patience::kPollPeriod)) continue;
      return request.status();
    }
    request->set_id(MakeRandomId());
    request->set_table(table);
    if (table != kNoPurgedTable) {
      PARAMO_RETURN_IF_ERROR(RecordPurgePositions(control, *request, timeout));
    }
    PARAMO_ASSIGN_OR_RETURN(
        auto unpurged,
        PurgeServers(control, *before, *request, deadline, patience));
    PARAMO_ASSIGN_OR_RETURN(const auto after, control.State(timeout));
    if (HaveSameEpochs(*before, *after)) return unpurged;
    if (deadline.passed()) {
      return absl::UnavailableError("shards kept moving until --wait ended");
    }
    patience.Note("shards have moved, so the servers begin again");
    failover = deadline.Within(timeout);
  }
}

}  // namespace paramo::model
