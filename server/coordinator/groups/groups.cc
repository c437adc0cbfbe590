#include "server/coordinator/groups/groups.h"

#include <algorithm>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "server/coordinator/groups/roster_internal.h"
#include "server/coordinator/jobs/job_spec.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

constexpr size_t kGroupsMax = 1024;
constexpr size_t kSignatureBytesMax = 256 << 10;
constexpr uint32_t kRanksMax = 256;  // a rank holds a socket for each peer

absl::Status Validate(const v1::PollGroupRequest& request) {
  const v1::GroupSpec& spec = request.spec();
  PARAMO_RETURN_IF_ERROR(ValidateName("group name", spec.name()));
  PARAMO_RETURN_IF_ERROR(ValidateRange("size", spec.size(), 1, kRanksMax));
  PARAMO_RETURN_IF_ERROR(
      ValidateRange("min_size", spec.min_size(), 1, spec.size()));
  PARAMO_RETURN_IF_ERROR(
      ValidateRange("max_size", spec.max_size(), spec.size(), kRanksMax));
  PARAMO_RETURN_IF_ERROR(
      ValidateRange("lease in ms", spec.lease_ms(), 100, 3'600'000));
  PARAMO_RETURN_IF_ERROR(
      ValidateAddress("address", request.member().address()));
  PARAMO_RETURN_IF_ERROR(
      ValidateText("build", request.member().build(), kBuildBytesMax));
  PARAMO_RETURN_IF_ERROR(ValidateRange(
      "signature bytes", request.signature().size(), 0, kSignatureBytesMax));

  const v1::Generation& generation = request.generation();
  if (generation.peers().empty()) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(
      ValidateRange("peers", generation.peers_size(), 1, spec.max_size()));
  std::set<uint64_t> ids;
  for (const v1::GroupPeer& peer : generation.peers()) {
    PARAMO_RETURN_IF_ERROR(ValidateAddress("peer address", peer.address()));
    PARAMO_RETURN_IF_ERROR(
        ValidateText("peer build", peer.build(), kBuildBytesMax));
    if (!ids.insert(peer.id()).second) {
      return absl::InvalidArgumentError("two peers have the same id");
    }
  }
  return ValidateRange("source", generation.source(), 0, ids.size() - 1);
}

std::string Describe(const v1::GroupSpec& spec) {
  return absl::StrCat("size ", spec.size(), ", min_size ", spec.min_size(),
                      ", max_size ", spec.max_size(), ", lease ",
                      spec.lease_ms(), " ms",
                      spec.joins_snapshots() ? ", joins_snapshots" : "");
}

// A stated lease may shorten a default one, within the same bounds as in a job.
// A rank may bring any lease, which an earlier coordinator has then accepted.
bool Matches(const v1::PollGroupRequest& request, const v1::GroupSpec& there) {
  v1::GroupSpec asked = request.spec();
  const absl::Duration shortest =
      kBaseWorkerLease * (there.joins_snapshots() ? 1.5 : 1);
  const bool may_replace = request.generation().number() > 0 ||
                           (asked.lease_ms() <= there.lease_ms() &&
                            absl::Milliseconds(asked.lease_ms()) >= shortest);
  if (asked.lease_is_default() || (there.lease_is_default() && may_replace)) {
    asked.set_lease_ms(there.lease_ms());
  }
  return Describe(asked) == Describe(there);
}

bool Supersedes(const v1::Generation& reported, const v1::Generation& known) {
  return reported.number() > known.number() &&
         (known.number() == 0 || reported.incarnation() == known.incarnation());
}

// Whether the request is from a member of a group whose leases all expired.
bool WasSilent(const v1::PollGroupRequest& request, const GroupEnding& ending) {
  return !ending.left &&
         request.generation().incarnation() == ending.generation.incarnation();
}

bool IsRank(const v1::GroupPeer& member, const v1::Generation& generation) {
  return std::ranges::contains(generation.peers(), member.id(),
                               &v1::GroupPeer::id);
}

// Whether the request is from a spare that missed the state of the group.
bool CameTooLate(const v1::PollGroupRequest& request,
                 const GroupEnding& ending) {
  return ending.left && !request.takes_over() &&
         request.generation().number() == 0 &&
         request.awaits() == ending.generation.incarnation();
}

}  // namespace

Groups::Groups(uint64_t id, ChooseLease choose_lease)
    : id_(id), choose_lease_(std::move(choose_lease)), seeds_(id) {}
Groups::~Groups() = default;

absl::Status Groups::Poll(const v1::PollGroupRequest& request,
                          absl::Duration now, v1::PollGroupReply& response) {
  PARAMO_RETURN_IF_ERROR(Validate(request));
  const v1::GroupSpec& spec = request.spec();
  if (rosters_.size() >= kGroupsMax && !rosters_.contains(spec.name())) {
    return absl::ResourceExhaustedError(
        absl::StrCat("the cluster already has ", kGroupsMax, " groups"));
  }
  std::unique_ptr<Roster>& roster = rosters_[spec.name()];
  if (roster != nullptr) Expire(*roster, now);
  if (roster == nullptr || roster->empty()) roster = MakeRoster(spec);
  GroupEnding* const ending = FindEnding(spec.name());
  if (ending != nullptr && CameTooLate(request, *ending)) {
    return absl::FailedPreconditionError(absl::StrCat(
        "group ", spec.name(), " ended while this member waited for a rank"));
  }
  if (!Reinstate(request, now, roster, response)) return absl::OkStatus();

  response.set_needs_peers(roster->NeedsSignature(request));
  if (response.needs_peers()) return absl::OkStatus();
  response.set_registry(id_);
  const v1::Generation& known = request.generation();
  const bool is_outdated =
      known.number() > 0 &&
      known.incarnation() != roster->generation().incarnation();
  if (!is_outdated && !Matches(request, roster->spec())) {
    return roster->Refuse(
        request,
        absl::StrCat("group ", spec.name(), " has ", Describe(roster->spec()),
                     "; this member asked for ", Describe(spec)),
        response);
  }
  pauses_.NotePause(spec.name(), request.paused_for());
  if (spec.joins_snapshots()) response.set_snapshot(pauses_.IdOf(spec.name()));
  return roster->Poll(request, now, response);
}

void Groups::Tick(absl::Duration now) {
  std::erase_if(rosters_, [&](const auto& entry) {
    Expire(*entry.second, now);
    return entry.second->empty();
  });
}

void Groups::ExcuseSilence(absl::Duration now, absl::Duration until) {
  for (const auto& [name, roster] : rosters_) roster->ExcuseSilence(now, until);
}

absl::Status Groups::CheckIdle(const std::string& name) const {
  const auto found = rosters_.find(name);
  if (found == rosters_.end() || found->second->empty()) {
    return absl::OkStatus();
  }
  return absl::FailedPreconditionError(
      absl::StrCat("group ", name, " has live workers; stop them first"));
}

void Groups::Forget(const std::string& name) { endings_.erase(name); }

Groups::Pauses Groups::RequestPause(
    uint64_t cut, absl::FunctionRef<bool(const std::string&)> covered) {
  Pauses pauses;
  for (const auto& [name, roster] : rosters_) {
    if (!roster->spec().joins_snapshots() || !covered(name)) continue;
    pauses_.Add(name, cut, roster->PausedAt(pauses_.IdOf(name)).has_value());
    if (roster->generation().number() > 0) {
      pauses[name] = roster->PausedAt(pauses_.IdOf(name));
    }
  }
  return pauses;
}

std::unique_ptr<Roster> Groups::MakeRoster(v1::GroupSpec spec) {
  if (spec.lease_is_default() && choose_lease_) {
    spec.set_lease_ms(absl::ToInt64Milliseconds(choose_lease_(spec)));
  }
  return std::make_unique<Roster>(std::move(spec), seeds_.Next());
}

// Continues the member's generation if an earlier coordinator formed it, or if
// all its leases expired. Its ranks have the state, so they displace joiners
// that polled first. Returns false if `response` is the answer to the poll.
bool Groups::Reinstate(const v1::PollGroupRequest& request, absl::Duration now,
                       std::unique_ptr<Roster>& roster,
                       v1::PollGroupReply& response) {
  const v1::GroupSpec& spec = request.spec();
  const v1::Generation* continued = &request.generation();
  GroupEnding* const ending =
      roster->generation().number() == 0 ? FindEnding(spec.name()) : nullptr;
  const v1::Generation& latest =
      ending != nullptr ? ending->generation : roster->generation();
  if (request.registry() != id_ && Supersedes(*continued, latest)) {
    response.set_needs_peers(continued->peers().empty());
    if (response.needs_peers()) return false;
  } else if (ending == nullptr || !WasSilent(request, *ending)) {
    return true;
  } else if (IsRank(request.member(), latest)) {
    continued = &latest;
  } else {  // its state is outdated, so it can only wait for those ranks
    const absl::Duration asked_at = ending->asked_at.value_or(now);
    ending->asked_at = asked_at;
    if (now - asked_at >= roster->lease()) return true;
    response.set_registry(id_);
    response.set_problem("the members that went on are silent");
    return false;
  }
  roster = MakeRoster(spec);
  roster->Adopt(*continued, now);
  return true;
}

void Groups::Expire(Roster& roster, absl::Duration now) {
  std::optional<GroupEnding> ending = roster.Expire(now);
  if (!ending) return;
  endings_[roster.spec().name()] =
      std::make_unique<GroupEnding>(*std::move(ending));
  if (endings_.size() <= kGroupsMax) return;
  // Groups that may still come back are forgotten last.
  endings_.erase(std::ranges::min_element(endings_, {}, [](const auto& entry) {
    return std::pair(!entry.second->left, entry.second->time);
  }));
}

GroupEnding* Groups::FindEnding(const std::string& name) {
  const auto found = endings_.find(name);
  return found == endings_.end() ? nullptr : found->second.get();
}

}  // namespace paramo
