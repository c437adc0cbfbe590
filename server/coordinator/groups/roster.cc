#include "server/coordinator/groups/roster_internal.h"

#include <algorithm>
#include <span>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/signature.h"
#include "server/coordinator/jobs/worker_release.h"

namespace paramo {
namespace {

// Members poll at least ten times per lease. Expiring two polls early lets them
// learn of a silent peer within its lease.
constexpr double kSilentShare = 0.8;
constexpr size_t kSparesMax = 256;
// How long a run that resumes waits for each further member.
constexpr int kGraceLeases = 2;

}  // namespace

std::string Roster::Member::Name() const {
  return absl::StrCat("rank ", rank.value_or(0), " (", peer.address(), ")");
}

Roster::Roster(v1::GroupSpec spec, uint64_t seed)
    : spec_(std::move(spec)), tokens_(seed) {}

std::optional<GroupEnding> Roster::Expire(absl::Duration now) {
  std::erase_if(members_, [&](const Member& member) {
    const absl::Duration since = std::max(member.last_heard, excused_until_);
    if (now - since <= kSilentShare * lease()) return false;
    if (IsFaultPointHeld("coordinator.lease.expiry")) return false;
    if (member.ranked()) {
      End(member.Name() + " did not renew its lease");
      last_rank_left_ = false;
    }
    return true;
  });
  if (generation_.number() == 0 ||
      std::ranges::any_of(members_, &Member::ranked)) {
    return std::nullopt;
  }
  // Members of the ended group, and those that needed its state, cannot be part
  // of the next one.
  std::erase_if(members_, [&](const Member& member) {
    return member.had_state || (last_rank_left_ && member.needs_state);
  });
  grace_start_ = now;
  return GroupEnding{std::exchange(generation_, {}), last_rank_left_, now};
}

void Roster::ExcuseSilence(absl::Duration now, absl::Duration until) {
  const auto is_heard = [&](const Member& member) {
    return now - member.last_heard <= lease() / 4;
  };
  if (spec_.joins_snapshots() || std::ranges::none_of(members_, is_heard)) {
    excused_until_ = until;
  }
}

void Roster::Adopt(const v1::Generation& generation, absl::Duration now) {
  generation_ = generation;
  ended_.clear();
  has_leaver_ = false;
  members_.clear();
  for (const v1::GroupPeer& peer : generation.peers()) {
    members_.push_back({peer, now, static_cast<uint32_t>(members_.size())});
  }
}

bool Roster::NeedsSignature(const v1::PollGroupRequest& request) const {
  return request.signature().empty() && request.signature_hash() != 0 &&
         request.signature_hash() != signature_hash_ &&
         request.state() != v1::PollGroupRequest::LEAVING;
}

absl::Status Roster::Poll(const v1::PollGroupRequest& request,
                          absl::Duration now, v1::PollGroupReply& response) {
  auto member = Find(request.member().id());
  if (member != members_.end() && member->ranked() &&
      request.aborted() == generation_.token()) {
    End(member->Name() + " aborted the generation");
  }
  if (request.state() == v1::PollGroupRequest::LEAVING) {
    // The generation goes on: peers may still be completing their last call.
    if (member == members_.end()) return absl::OkStatus();
    if (member->ranked()) has_leaver_ = last_rank_left_ = true;
    members_.erase(member);
    return absl::OkStatus();
  }
  const bool waiting = request.state() == v1::PollGroupRequest::WAITING;
  const v1::Generation& known = request.generation();
  if (known.number() > 0 && known.incarnation() != generation_.incarnation()) {
    if (member != members_.end()) members_.erase(member);
    return absl::FailedPreconditionError(absl::StrCat(
        "group ", spec_.name(), " ended after this member lost its lease"));
  }
  if (member == members_.end() && !waiting) {
    response.set_problem("this member did not renew its lease in time");
    return absl::OkStatus();
  }
  if (member == members_.end() && !members_.empty()) {
    const std::optional<std::string> conflict = DescribeReleaseConflict(
        request.member().build(), members_.front().peer.build());
    if (conflict) {
      return Refuse(request,
                    absl::StrCat("group ", spec_.name(), " ", *conflict),
                    response);
    }
  }
  if (const std::optional<std::string> difference = MatchSignature(request)) {
    return Refuse(request, *difference, response);
  }
  if (member == members_.end()) {
    if (members_.size() >= spec_.max_size() + kSparesMax) {
      return absl::ResourceExhaustedError(absl::StrCat(
          kSparesMax, " members already wait to join group ", spec_.name()));
    }
    member = members_.insert(members_.end(),
                             {request.member(), -absl::InfiniteDuration()});
    grace_start_ = now;
  }
  if (!request.spec().lease_is_default()) spec_ = request.spec();
  response.set_lease_ms(spec_.lease_ms());
  Renew(*member, request, now);
  member->waiting |=
      waiting && (!member->ranked() || known.token() == generation_.token());
  Advance(now);

  member = Find(request.member().id());
  if (member->waiting) {
    response.set_problem(Obstacle(now));
    if (!has_leaver_) response.set_running(generation_.incarnation());
  } else if (known.token() != generation_.token()) {
    *response.mutable_generation() = generation_;
  } else {
    response.set_problem(ended_);
  }
  return absl::OkStatus();
}

absl::Status Roster::Refuse(const v1::PollGroupRequest& request,
                            const std::string& difference,
                            v1::PollGroupReply& response) {
  const uint64_t id = request.member().id();
  if (misfits_.size() >= kSparesMax && !misfits_.contains(id)) misfits_.clear();
  if (request.state() != v1::PollGroupRequest::WAITING ||
      request.generation().number() > 0 || misfits_[id]) {
    misfits_.erase(id);
    return absl::InvalidArgumentError(difference);
  }
  response.set_problem(difference + "; its members' leases have not expired");
  return absl::OkStatus();
}

std::optional<uint64_t> Roster::PausedAt(uint64_t snapshot) const {
  const auto member =
      std::ranges::find(members_, snapshot, &Member::paused_for);
  if (member == members_.end()) return std::nullopt;
  return member->step;
}

std::vector<Roster::Member>::iterator Roster::Find(uint64_t id) {
  return std::ranges::find_if(
      members_, [id](const Member& member) { return member.peer.id() == id; });
}

// Returns the difference from the group's signature, if there is one.
std::optional<std::string> Roster::MatchSignature(
    const v1::PollGroupRequest& request) {
  const uint64_t hash = request.signature_hash();
  if (hash == 0 || hash == signature_hash_) return std::nullopt;
  if (std::ranges::none_of(members_, &Member::has_signature)) {
    signature_hash_ = hash;
    signature_ = request.signature();
    return std::nullopt;
  }
  const std::string found = DescribeDifference(request.signature(), signature_);
  return absl::StrCat(
      "group ", spec_.name(), " has another model: ",
      found.empty() ? "its tensors have another order, or later ones differ"
                    : found);
}

void Roster::Renew(Member& member, const v1::PollGroupRequest& request,
                   absl::Duration now) {
  const bool is_spare =
      request.awaits() != 0 || (generation_.number() > 0 && !has_leaver_);
  // Whatever silenced a spare may have silenced the ranks, which have the
  // state. They get one lease to come back before the spare replaces them.
  if (is_spare && generation_.number() == 0 &&
      now - member.last_heard > lease() / 2) {
    held_until_ = now + lease();
  }
  member.last_heard = now;
  member.order = request.order();
  member.step = request.step();
  member.paused_for = request.paused_for();
  member.has_signature = request.signature_hash() != 0;
  member.resumes = request.resumes() || (is_spare && request.takes_over());
  member.needs_state = is_spare && !request.takes_over();
  member.had_state = request.generation().number() > 0;
  for (auto& [id, is_refused] : misfits_) is_refused = true;
}

void Roster::End(const std::string& cause) {
  if (ended_.empty()) ended_ = cause;
}

void Roster::Advance(absl::Duration now) {
  const auto first = std::ranges::find_if(members_, &Member::waiting);
  if (first == members_.end() || first - members_.begin() >= spec_.max_size()) {
    return;
  }
  End(first->ranked()
          ? first->Name() + " is re-forming the group"
          : absl::StrCat("a member at ", first->peer.address(), " is joining"));
  if (Obstacle(now).empty()) Form();
}

// What prevents the next generation; empty if nothing does.
std::string Roster::Obstacle(absl::Duration now) const {
  const bool is_first = generation_.number() == 0;
  if (is_first && now < held_until_) return "its ranks may still come back";
  const bool may_shrink =
      !is_first || (now - grace_start_ >= kGraceLeases * lease() &&
                    std::ranges::any_of(members_, &Member::resumes));
  const uint32_t needed = may_shrink ? spec_.min_size() : spec_.size();
  if (members_.size() < needed) {
    return absl::StrCat(members_.size(), " of ", needed,
                        " members are present");
  }
  const auto active = std::ranges::find_if_not(members_, &Member::waiting);
  if (active == members_.end()) return "";
  return ended_.empty()
             ? absl::StrCat("all ", spec_.max_size(), " ranks are taken")
             : active->Name() + " has not started to re-form";
}

void Roster::Form() {
  const std::span<Member> ranks(
      members_.data(), std::min<size_t>(members_.size(), spec_.max_size()));
  std::stable_sort(
      ranks.begin(), ranks.end(),
      [](const Member& a, const Member& b) { return a.order < b.order; });
  // At equal steps a previous member has state that a joiner lacks.
  const auto source = std::ranges::max_element(
      ranks, {}, [](const Member& m) { return std::pair(m.step, m.ranked()); });
  generation_.set_step(source->step);
  generation_.set_source(source - ranks.begin());
  generation_.set_token(tokens_.Next() | 1);
  if (generation_.number() == 0)
    generation_.set_incarnation(generation_.token());
  generation_.set_number(generation_.number() + 1);
  generation_.clear_peers();
  for (Member& member : ranks) {
    member.rank = generation_.peers_size();
    member.waiting = false;
    *generation_.add_peers() = member.peer;
  }
  ended_.clear();
  has_leaver_ = false;
}

}  // namespace paramo
