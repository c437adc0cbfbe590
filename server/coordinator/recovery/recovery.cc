#include "server/coordinator/recovery/recovery.h"

#include <algorithm>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/strings/str_join.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/routing/lineage.h"
#include "common/routing/routing.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"
#include "server/coordinator/recovery/rebuild.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

// A running server reports within this time: gRPC reconnects within 2 s.
constexpr absl::Duration kReportTime = absl::Seconds(3);

constexpr char kCopyAdvice[] =
    "If a server runs on a copied data directory, as in a staging cluster, "
    "stop all servers of the copy and restart the coordinator without "
    "recovering";

// Rejects a state from which no loadable store could be built.
absl::Status ValidateReport(const v1::RegisterServerRequest& request) {
  const v1::ClusterState& state = request.last_state();
  std::set<uint32_t> servers;
  for (const v1::Server& server : state.servers()) servers.insert(server.id());
  const auto listed = [&](const auto& replicas) {
    return std::all_of(replicas.begin(), replicas.end(), [&](const auto& one) {
      return servers.contains(one.server());
    });
  };
  bool valid = state.cluster_id() == request.cluster_id() &&
               !servers.contains(0) &&
               std::cmp_equal(state.servers_size(), servers.size()) &&
               IsValidShardCount(state.shard_count()) &&
               std::cmp_equal(state.shards_size(), state.shard_count());
  uint32_t id = 0;
  for (const v1::Shard& shard : state.shards()) {
    valid = valid && shard.id() == id && listed(shard.in_sync()) &&
            listed(shard.learners()) &&
            (shard.epoch() == 0) == shard.in_sync().empty();
    ++id;
  }
  for (const v1::Table& table : state.tables()) {
    PARAMO_RETURN_IF_ERROR(ValidateName("table name", table.spec().name()));
    valid = valid && table.id() != 0;
  }
  if (valid) return absl::OkStatus();
  return absl::InvalidArgumentError(
      "last_state is not a consistent state of this server's cluster");
}

// Whether the cluster has never held a row, so that a recovery may replace it.
bool IsUnused(const v1::ClusterState& state) {
  const bool had_tables =
      !state.tables().empty() || !state.dropped_tables().ranges().empty();
  return !had_tables || state.servers_expected() > 0;
}

absl::Status Diagnose(const v1::ClusterState& state,
                      const v1::RegisterServerRequest& request) {
  if (request.cluster_id() != state.cluster_id()) {
    // New servers may have registered before the survivors of a lost store. A
    // cluster that is in use refuses the server instead.
    const bool may_be_survivor =
        IsUnused(state) && !request.last_state().tables().empty();
    if (!state.servers().empty() && !may_be_survivor) return absl::OkStatus();
    return absl::FailedPreconditionError(absl::StrFormat(
        "the coordinator's store is new, but server %d at %s belongs to "
        "cluster %016x; if that cluster's store is lost, run `paramo cluster "
        "recover`; otherwise stop that server",
        request.server_id(), request.address(), request.cluster_id()));
  }
  const absl::Status successor = CheckSuccessor(state, request.last_state());
  if (successor.ok()) return absl::OkStatus();
  return absl::FailedPreconditionError(absl::StrCat(
      "the coordinator's state is older than the one server ",
      request.server_id(), " at ", request.address(), " has seen (",
      successor.message(), "); no rows were deleted. ", kCopyAdvice,
      ". Only if the coordinator's store was restored or edited, "
      "run `paramo cluster recover`"));
}

}  // namespace

Recovery::Recovery() = default;
Recovery::~Recovery() = default;

absl::Status Recovery::Admit(const v1::ClusterState& state,
                             const v1::RegisterServerRequest& request,
                             absl::Duration now) {
  if (request.has_last_state()) {
    PARAMO_RETURN_IF_ERROR(ValidateAddress("address", request.address()));
    PARAMO_RETURN_IF_ERROR(ValidateReport(request));
    if (!status_.ok()) WeighOtherCluster(state, request, now);
    if (status_.ok()) {
      status_ = Diagnose(state, request);
      cluster_id_ = request.cluster_id();
      first_report_at_ = now;
    }
    if (!status_.ok() && request.cluster_id() == cluster_id_) {
      // Servers that have been forgotten may report too.
      if (reports_.size() >= 2 * kServersMax &&
          !reports_.contains(request.server_id())) {
        return absl::ResourceExhaustedError("too many servers have reported");
      }
      NoteRival(request);
      reports_[request.server_id()] =
          std::make_unique<v1::RegisterServerRequest>(request);
      last_report_at_ = now;
    }
  }
  return status_.ok() ? status_ : absl::AbortedError(status_.message());
}

// Servers that joined an empty coordinator form a cluster too, and may report
// before the survivors.
void Recovery::WeighOtherCluster(const v1::ClusterState& state,
                                 const v1::RegisterServerRequest& request,
                                 absl::Duration now) {
  if (cluster_id_ == state.cluster_id() ||
      request.cluster_id() == cluster_id_ ||
      request.cluster_id() == state.cluster_id() ||
      request.last_state().tables().empty()) {
    return;
  }
  const bool has_tables = std::ranges::any_of(reports_, [](const auto& entry) {
    return !entry.second->last_state().tables().empty();
  });
  if (!has_tables) {
    Finish();
    return;
  }
  other_cluster_address_ = request.address();
  other_cluster_at_ = now;
}

// A server that restarts neither returns to an earlier state nor, as a rule,
// alternates between two addresses.
void Recovery::NoteRival(const v1::RegisterServerRequest& request) {
  const auto found = reports_.find(request.server_id());
  if (has_rivals_ || found == reports_.end()) return;
  const v1::RegisterServerRequest& before = *found->second;
  if (before.address() == request.address()) return;
  const std::string displaced =
      std::exchange(displaced_[request.server_id()], before.address());
  if (displaced != request.address() &&
      DescendsFrom(request.last_state(), StampOf(before.last_state()))) {
    return;
  }
  has_rivals_ = true;
  status_ = absl::FailedPreconditionError(absl::StrCat(
      "the processes at ", before.address(), " and ", request.address(),
      " both claim to be server ", request.server_id(),
      ", so one runs on a copied data directory; no rows were deleted; stop "
      "all servers of the copy and restart the coordinator"));
}

std::string Recovery::DescribeClaimants(const v1::ClusterState& state) const {
  constexpr size_t kShownMax = 2;  // the message must fit into a response
  std::vector<std::string> claimants;
  for (const auto& [id, report] : reports_) {
    if (report->cluster_id() != state.cluster_id() ||
        CheckSuccessor(state, report->last_state()).ok()) {
      continue;
    }
    if (claimants.size() == kShownMax) {
      claimants.emplace_back("and others");
      break;
    }
    claimants.push_back(absl::StrCat(id, " at ", report->address()));
  }
  if (claimants.empty()) return "";
  return absl::StrCat("a newer state is claimed by server ",
                      absl::StrJoin(claimants, ", "), ". ", kCopyAdvice,
                      ". Otherwise: ");
}

void Recovery::Tick(const v1::ClusterState& state, absl::Duration now) {
  if (cluster_id_ != state.cluster_id() &&
      now - last_report_at_ > kReportTime) {
    Finish();
  }
}

absl::StatusOr<v1::ClusterState> Recovery::Plan(
    const v1::ClusterState& state, const v1::RecoverClusterRequest& request,
    absl::Duration now, v1::RecoverClusterReply* reply) const {
  if (has_rivals_) return status_;
  if (now - other_cluster_at_ < kReportTime) {
    return absl::FailedPreconditionError(absl::StrCat(
        "the servers at ", reports_.begin()->second->address(), " and ",
        other_cluster_address_,
        " hold the tables of two different clusters; stop all servers of the "
        "cluster that you do not want, and recover again"));
  }
  std::vector<const v1::ClusterState*> seen;
  seen.reserve(reports_.size());
  for (const auto& [id, report] : reports_) {
    seen.push_back(&report->last_state());
  }
  absl::StatusOr<v1::ClusterState> rebuilt =
      RebuildState(state, std::move(seen));
  if (!rebuilt.ok()) {
    return absl::Status(
        rebuilt.status().code(),
        absl::StrCat(DescribeClaimants(state), rebuilt.status().message()));
  }
  // A later shard configuration takes effect only through an in-sync replica
  // of this one. If all of these have reported, there was none.
  std::set<uint32_t> missing;
  for (const v1::Shard& shard : rebuilt->shards()) {
    for (const v1::Replica& replica : shard.in_sync()) {
      if (!reports_.contains(replica.server())) {
        missing.insert(replica.server());
      }
    }
  }
  const bool waited = now - first_report_at_ >= kReportTime;
  for (const v1::Server& server : state.servers()) {
    // Other servers are not required, but get the time to report.
    if (!waited && state.cluster_id() == cluster_id_ &&
        server.status() == v1::SERVER_STATUS_UP &&
        !reports_.contains(server.id())) {
      missing.insert(server.id());
    }
  }
  if (!missing.empty() && !(request.allow_missing_servers() && waited)) {
    return absl::UnavailableError(
        absl::StrCat(DescribeClaimants(state), "no report from server ",
                     absl::StrJoin(missing, ", "),
                     ", which may have newer tables or rows; start it, or pass "
                     "--allow-missing-servers if it is permanently lost"));
  }
  reply->set_rebuilt(true);
  reply->mutable_missing_servers()->Add(missing.begin(), missing.end());
  return rebuilt;
}

std::vector<v1::RegisterServerRequest> Recovery::Finish() {
  status_ = absl::OkStatus();
  std::vector<v1::RegisterServerRequest> deferred;
  deferred.reserve(reports_.size());
  for (auto& [id, report] : reports_) deferred.push_back(std::move(*report));
  reports_.clear();
  displaced_.clear();
  has_rivals_ = false;
  other_cluster_at_ = -absl::InfiniteDuration();
  return deferred;
}

}  // namespace paramo
