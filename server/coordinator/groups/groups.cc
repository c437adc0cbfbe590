#include "server/coordinator/groups/groups.h"

#include <set>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "server/coordinator/groups/roster_internal.h"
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
  PARAMO_RETURN_IF_ERROR(ValidateRange(
      "signature bytes", request.signature().size(), 0, kSignatureBytesMax));

  const v1::Generation& generation = request.generation();
  if (generation.peers().empty()) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(
      ValidateRange("peers", generation.peers_size(), 1, spec.max_size()));
  std::set<uint64_t> ids;
  for (const v1::GroupPeer& peer : generation.peers()) {
    PARAMO_RETURN_IF_ERROR(ValidateAddress("peer address", peer.address()));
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

bool Supersedes(const v1::Generation& reported, const v1::Generation& known) {
  return reported.number() > known.number() &&
         (known.number() == 0 || reported.incarnation() == known.incarnation());
}

}  // namespace

Groups::Groups(uint64_t id) : id_(id), seeds_(id) {}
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
  if (roster != nullptr) roster->Expire(now);
  // After a restart, running members outrank joiners that polled first.
  if (roster == nullptr || roster->empty() ||
      (roster->generation().number() == 0 && request.registry() != id_ &&
       !request.generation().peers().empty())) {
    roster = std::make_unique<Roster>(spec, seeds_.Next());
  }
  const bool adopt = request.registry() != id_ &&
                     Supersedes(request.generation(), roster->generation());
  response.set_needs_peers((adopt && request.generation().peers().empty()) ||
                           roster->NeedsSignature(request));
  if (response.needs_peers()) return absl::OkStatus();
  if (Describe(spec) != Describe(roster->spec())) {
    return absl::InvalidArgumentError(
        absl::StrCat("group ", spec.name(), " has ", Describe(roster->spec()),
                     "; this member asked for ", Describe(spec)));
  }
  if (adopt) roster->Adopt(request.generation(), now);
  response.set_registry(id_);
  if (spec.joins_snapshots()) response.set_snapshot(snapshot_);
  return roster->Poll(request, now, response);
}

void Groups::Tick(absl::Duration now) {
  std::erase_if(rosters_, [now](const auto& entry) {
    entry.second->Expire(now);
    return entry.second->empty();
  });
}

absl::Status Groups::CheckIdle(const std::string& name) const {
  const auto found = rosters_.find(name);
  if (found == rosters_.end() || found->second->empty()) {
    return absl::OkStatus();
  }
  return absl::FailedPreconditionError(
      absl::StrCat("group ", name, " has live workers; stop them first"));
}

Groups::Pauses Groups::ListPauses() const {
  Pauses pauses;
  for (const auto& [name, roster] : rosters_) {
    if (roster->spec().joins_snapshots() && roster->generation().number() > 0) {
      pauses[name] = roster->PausedAt(snapshot_);
    }
  }
  return pauses;
}

}  // namespace paramo
