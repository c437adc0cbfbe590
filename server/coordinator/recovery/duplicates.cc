#include "server/coordinator/recovery/duplicates.h"

#include <algorithm>
#include <optional>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/health/shard_health.h"
#include "common/routing/lineage.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

// A waiting server asks every 100 ms, with a deadline of 2 s.
constexpr absl::Duration kClaimTime = absl::Seconds(3);
constexpr size_t kEntriesMax = size_t{2} * kServersMax;

constexpr char kAdvice[] =
    "; give a copied cluster its own --coordinator. If this directory is the "
    "original, stop the other process and restart the coordinator";

}  // namespace

absl::Status Duplicates::Check(const v1::ClusterState& state,
                               const v1::Server* holder,
                               const v1::RegisterServerRequest& request,
                               absl::Duration now) {
  if (request.cluster_id() != state.cluster_id()) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(ValidateAddress("address", request.address()));
  const uint32_t id = request.server_id();
  const std::string& address = request.address();
  if (IsFromOtherBranch(state, holder, request.last_state())) {
    return Refuse(
        request,
        absl::StrCat("the process at ", address, " claims to be server ", id,
                     holder == nullptr ? "" : ", registered at ",
                     holder == nullptr ? "" : holder->address(),
                     ", but its data directory belongs to a copy of this "
                     "cluster that ran under another coordinator; start it "
                     "with that --coordinator"),
        now);
  }
  if (holder == nullptr) return absl::OkStatus();
  // A restarted holder has every state that it reported as applied.
  const bool is_older =
      request.has_last_state() && Lacks(state, request.last_state(), id);
  if (is_older && !request.restored()) {
    return Refuse(
        request,
        absl::StrCat("server ", id, " is registered at ", holder->address(),
                     ", and the process at ", address,
                     " runs on an older copy of its data directory. Give a "
                     "copied cluster its own --coordinator. To replace a lost "
                     "original with this copy, create an empty file RESTORED "
                     "in the directory; later pushes that no other replica has "
                     "are then lost"),
        now);
  }
  if (holder->incarnation() == request.incarnation() &&
      holder->address() == address) {
    return absl::OkStatus();
  }
  if (!request.restored() && WasRefused(state, request)) {
    return Refuse(request,
                  absl::StrCat("server ", id, " is registered at ",
                               holder->address(), ", and the process at ",
                               address, " runs on a copy of its data ",
                               "directory that was refused before", kAdvice),
                  now);
  }
  // A stale store may list a holder that is long gone. It must be detected at
  // once, so only a holder that this coordinator has heard delays a claim.
  const std::optional<absl::Duration> heard_at =
      liveness_.LastHeartbeat(id, holder->incarnation());
  if (!heard_at.has_value()) return absl::OkStatus();
  const std::string alive =
      absl::StrCat("server ", id, " is alive at ", holder->address());
  const std::optional<absl::Duration> overlap =
      NoteClaim(request, *heard_at, now);
  if (!overlap.has_value() || (!is_older && *overlap < kOverlapTime)) {
    return absl::AlreadyExistsError(absl::StrCat(
        alive, "; the process at ", address, " waits for it to fall silent"));
  }
  return Refuse(request,
                absl::StrCat(alive, ", so the process at ", address,
                             " runs on a copy of its data directory", kAdvice),
                now);
}

void Duplicates::Tick(const v1::ClusterState& state, absl::Duration now) {
  for (auto& [directory, refusal] : refused_) {
    if (!refusal.is_reported) continue;
    const v1::Server& server = ServerOrDefault(state, std::get<0>(directory));
    const bool is_down = server.status() == v1::SERVER_STATUS_DOWN;
    refusal.is_reported = !IsRetired(server) &&
                          now - refusal.at < (is_down ? kRecentTime : kLinger);
  }
  renewed_at_ = std::min(renewed_at_, now);
  if (now - renewed_at_ < kRenewalTime) return;
  renewed_at_ = now;
  changes_.MarkStateChanged();
}

void Duplicates::OnRegistered(uint32_t server) {
  std::erase_if(claims_, [&](const auto& claim) {
    return std::get<0>(claim.first) == server;
  });
  for (auto& [directory, refusal] : refused_) {
    if (std::get<0>(directory) == server) refusal.is_reported = false;
  }
}

size_t Duplicates::CountRecent(absl::Duration now) const {
  return std::ranges::count_if(refused_, [&](const auto& refusal) {
    return refusal.second.is_reported && now - refusal.second.at <= kRecentTime;
  });
}

Duplicates::Directory Duplicates::DirectoryOf(
    const v1::RegisterServerRequest& request) {
  const StateStamp stamp = StampOf(request.last_state());
  return {request.server_id(), stamp.version, stamp.run};
}

bool Duplicates::Lacks(const v1::ClusterState& state,
                       const v1::ClusterState& seen, uint32_t server) const {
  StateStamp accepted = {.version = versions_.AcceptedBy(server)};
  for (const v1::CoordinatorRun& run : state.runs()) {
    if (run.first_version() <= accepted.version) accepted.run = run.id();
  }
  return accepted.run != 0 && !DescendsFrom(seen, accepted);
}

bool Duplicates::IsFromOtherBranch(const v1::ClusterState& state,
                                   const v1::Server* holder,
                                   const v1::ClusterState& seen) const {
  if (seen.runs().empty() || DescendsFrom(state, StampOf(seen))) return false;
  if (holder != nullptr) return Lacks(state, seen, holder->id());
  // A server that was added to the copy is judged by those that ran beside it.
  bool has_witness = false;
  for (const v1::Server& other : seen.servers()) {
    const bool listed = std::ranges::any_of(
        state.servers(),
        [&](const auto& one) { return one.id() == other.id(); });
    if (!listed || other.status() != v1::SERVER_STATUS_UP) continue;
    if (!Lacks(state, seen, other.id())) return false;
    has_witness = true;
  }
  return has_witness;
}

bool Duplicates::WasRefused(const v1::ClusterState& state,
                            const v1::RegisterServerRequest& request) const {
  const v1::ClusterState& seen = request.last_state();
  return request.has_last_state() && refused_.contains(DirectoryOf(request)) &&
         (Lacks(state, seen, request.server_id()) ||
          !DescendsFrom(state, StampOf(seen)));
}

std::optional<absl::Duration> Duplicates::NoteClaim(
    const v1::RegisterServerRequest& request, absl::Duration holder_heard_at,
    absl::Duration now) {
  std::erase_if(claims_, [&](const auto& claim) {
    return now - claim.second.renewed_at > kClaimTime;
  });
  const Process process = {request.server_id(), request.incarnation(),
                           request.address()};
  if (claims_.size() >= kEntriesMax && !claims_.contains(process)) {
    return std::nullopt;
  }
  Claim& claim =
      claims_.try_emplace(process, Claim{now, now, std::nullopt}).first->second;
  claim.renewed_at = now;
  if (holder_heard_at <= claim.arrived_at) return std::nullopt;
  if (!claim.holder_heard_at) claim.holder_heard_at = holder_heard_at;
  return holder_heard_at - *claim.holder_heard_at;
}

absl::Status Duplicates::Refuse(const v1::RegisterServerRequest& request,
                                absl::string_view message, absl::Duration now) {
  const auto [entry, first] = refused_.try_emplace(DirectoryOf(request));
  if (first || now - entry->second.at > kRecentTime) {
    LogError("refused a duplicate server: %s", message);
  }
  entry->second = {.at = now};
  // The next version tells the holder's directory from an exact copy (rule 3).
  if (first) changes_.MarkStateChanged();
  if (refused_.size() > kEntriesMax) {
    refused_.erase(std::ranges::min_element(
        refused_, {}, [](const auto& refusal) { return refusal.second.at; }));
  }
  return absl::FailedPreconditionError(message);
}

}  // namespace paramo
