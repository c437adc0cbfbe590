#include "server/coordinator/placement/progress_judge.h"

#include <algorithm>

namespace paramo {
namespace {

// The scores that convict. With the default stall time, a hung server is found
// after 4 s and a cut link after 3.5 s.
constexpr absl::Duration kStalledScore = absl::Seconds(3);
constexpr absl::Duration kBrokenScore = absl::Milliseconds(2500);
// From this score on, half of the others are a sufficient comparison, also if
// they are loaded. Two of three servers may have hung together.
constexpr absl::Duration kHungScore = absl::Seconds(9);
// Another server is much faster if its score is lower by this factor.
constexpr int kSlowerFactor = 4;
// Added to the stall time for a client's wait, which starts only when one of
// its connections has already failed.
constexpr absl::Duration kUnreachedWait = absl::Seconds(1);
// A server with a silent link tries at least this many peers.
constexpr size_t kIsolatingLinks = 4;
// Added to the stall time for the takeover that follows a verdict.
constexpr absl::Duration kTakeoverTime = absl::Seconds(2);
// Continuing trouble is reported more often than this.
constexpr absl::Duration kTroubleGap = absl::Seconds(2);

}  // namespace

void ProgressJudge::OnReport(uint32_t server, const ProgressNews& news,
                             absl::Duration now) {
  for (const auto& [peer, waited] : news.peers) {
    OnLinkWait(server, peer, waited);
  }
  if (!news.starting && news.waited == absl::ZeroDuration()) return;
  ServerRecord& record = RecordOf(server);
  const absl::Duration waited =
      news.starting ? absl::InfiniteDuration() : news.waited;
  if (waited >= record.last_wait ||
      now - record.waited_at >= times_.stall / 2) {
    record.last_wait = waited;
    record.waited_at = now;
  }
  if (news.starting || news.waited <= record.own_wait) return;
  record.own_wait = news.waited;
  record.reported_cause = news.cause;
}

void ProgressJudge::OnLinkWait(uint32_t from, uint32_t to,
                               absl::Duration waited) {
  if (from == to || waited <= times_.stall) return;
  LinkRecord& link =
      links_.try_emplace(std::minmax(from, to), times_).first->second;
  link.wait = std::max(link.wait, waited);
}

void ProgressJudge::OnUnreachable(uint32_t server, absl::Duration waited,
                                  absl::Duration now) {
  ServerRecord& record = RecordOf(server);
  record.client_wait = std::max(record.client_wait, waited);
  record.complained_at = now;
}

ProgressJudge::ServerRecord& ProgressJudge::RecordOf(uint32_t server) {
  return servers_.try_emplace(server, times_).first->second;
}

void ProgressJudge::Tick(const Servers& up, absl::Duration now) {
  now_ = std::max(now_, now);
  verdicts_.clear();
  JudgeStalls(up);
  JudgeReach(up);
  for (const uint32_t server : JudgeLinks(up)) {
    Suspicion& isolation = RecordOf(server).isolation;
    if (IsIsolated(up, server)) isolation.Convict(now_);
  }
  ListServerVerdicts(up);
  ForgetOldRecords();
}

void ProgressJudge::JudgeStalls(const Servers& up) {
  // All scores are current before any two are compared.
  for (auto& [id, record] : servers_) {
    if (record.own_wait > times_.stall) {
      record.stall.NoteWait(record.own_wait, now_);
    }
  }
  for (auto& [id, record] : servers_) {
    const absl::Duration waited = std::exchange(record.own_wait, {});
    if (waited <= times_.stall || record.stall.IsConvicted(now_)) continue;
    evidence_at_ = now_;
    if (record.stall.Score(now_) < kStalledScore ||
        !IsSlowerThanOthers(up, id)) {
      continue;
    }
    record.stall.Convict(now_);
    record.cause = record.reported_cause;
  }
}

bool ProgressJudge::IsSlowerThanOthers(const Servers& up,
                                       uint32_t server) const {
  const absl::Duration score = servers_.at(server).stall.Score(now_);
  const bool is_hung = score >= kHungScore;
  const auto is_faster = [&](const ServerRecord& other) {
    const bool is_loaded = now_ - other.waited_at < 2 * times_.stall;
    return other.stall.Score(now_) * kSlowerFactor <= score &&
           (is_hung || !is_loaded);
  };
  size_t others = 0;
  size_t faster = 0;
  for (const auto& [id, presence] : up) {
    if (id == server || !presence.holds) continue;
    ++others;
    const auto other = servers_.find(id);
    faster += presence.answers &&
              (other == servers_.end() || is_faster(other->second));
  }
  if (is_hung) return faster > 0 && 2 * faster >= others;
  return 2 * faster > others;
}

// A client that misses most servers is itself cut off or overloaded.
void ProgressJudge::JudgeReach(const Servers& up) {
  size_t missed = 0;
  for (const auto& [id, record] : servers_) {
    missed += up.contains(id) && now_ - record.complained_at < times_.recovery;
  }
  for (auto& [id, record] : servers_) {
    const absl::Duration waited = std::exchange(record.client_wait, {});
    if (waited >= times_.stall + kUnreachedWait && 2 * missed <= up.size() &&
        IsWell(up, id)) {
      record.reach.Convict(now_);
    }
  }
}

std::set<uint32_t> ProgressJudge::JudgeLinks(const Servers& up) {
  std::set<uint32_t> ends;
  undecided_.clear();
  for (auto& [link, record] : links_) {
    const auto [a, b] = link;
    const absl::Duration waited = std::exchange(record.wait, {});
    Suspicion& suspicion = record.suspicion;
    if (waited > times_.stall && IsWell(up, a) && IsWell(up, b)) {
      if (!suspicion.IsConvicted(now_)) evidence_at_ = now_;
      suspicion.NoteWait(waited, now_);
      record.waited_at = now_;
      if (suspicion.Score(now_) >= kBrokenScore) suspicion.Convict(now_);
      if (suspicion.IsConvicted(now_)) ends.insert({a, b});
    }
    if (!up.contains(a) || !up.contains(b)) continue;
    if (suspicion.IsConvicted(now_)) {
      verdicts_[a].broken_links.insert(b);
      verdicts_[b].broken_links.insert(a);
    } else if (suspicion.Score(now_) > absl::ZeroDuration()) {
      undecided_.insert({a, b});
    }
  }
  return ends;
}

// One of its peers must be clearly better connected. Otherwise the network as a
// whole is slow or divided, and no server is to blame.
bool ProgressJudge::IsIsolated(const Servers& up, uint32_t server) const {
  const std::set<uint32_t>& broken = verdicts_.at(server).broken_links;
  const auto peers = std::ranges::count_if(up, [&](const auto& other) {
    return other.first != server &&
           (broken.contains(other.first) || IsWell(up, other.first));
  });
  if (broken.size() < std::min(static_cast<size_t>(peers), kIsolatingLinks)) {
    return false;
  }
  return std::ranges::any_of(broken, [&](uint32_t peer) {
    return !undecided_.contains(peer) &&
           2 * verdicts_.at(peer).broken_links.size() <= broken.size();
  });
}

bool ProgressJudge::IsWell(const Servers& up, uint32_t server) const {
  const auto presence = up.find(server);
  return presence != up.end() && presence->second.answers &&
         !Explains(server, times_.stall);
}

bool ProgressJudge::Explains(uint32_t server, absl::Duration waited) const {
  const auto found = servers_.find(server);
  return found != servers_.end() &&
         (found->second.stall.IsConvicted(now_) || IsWaiting(server, waited));
}

bool ProgressJudge::IsWaiting(uint32_t server, absl::Duration waited) const {
  const auto found = servers_.find(server);
  return found != servers_.end() &&
         now_ - found->second.waited_at < times_.stall / 2 &&
         found->second.last_wait >= waited / 2;
}

bool ProgressJudge::IsLikelierCutOff(uint32_t server, uint32_t peer,
                                     absl::Duration age) const {
  const absl::Duration latest = FindLatestTrouble(server, peer);
  return now_ - latest < age &&
         latest - FindLatestTrouble(peer, server) >= kTroubleGap;
}

// The time of the last complaint by a client, or of the last long wait on a
// link other than the one to `ignored`.
absl::Duration ProgressJudge::FindLatestTrouble(uint32_t server,
                                                uint32_t ignored) const {
  const auto found = servers_.find(server);
  absl::Duration latest = found == servers_.end() ? -absl::InfiniteDuration()
                                                  : found->second.complained_at;
  for (const auto& [link, record] : links_) {
    const auto [a, b] = link;
    if ((a == server && b != ignored) || (b == server && a != ignored)) {
      latest = std::max(latest, record.waited_at);
    }
  }
  return latest;
}

void ProgressJudge::ListServerVerdicts(const Servers& up) {
  for (const auto& [id, record] : servers_) {
    const bool on_probation = record.stall.IsOnProbation(now_) ||
                              record.reach.IsOnProbation(now_) ||
                              record.isolation.IsOnProbation(now_);
    if (!on_probation || !up.contains(id)) continue;
    ServerVerdict& verdict = verdicts_[id];
    verdict.on_probation = true;
    if (record.stall.IsConvicted(now_)) {
      verdict.sickness = Sickness::kStalled;
      verdict.cause = record.cause;
    } else if (record.reach.IsConvicted(now_)) {
      verdict.sickness = Sickness::kUnreached;
      verdict.cause = "clients cannot reach it";
    } else if (record.isolation.IsConvicted(now_)) {
      verdict.sickness = Sickness::kIsolated;
      verdict.cause = "it cannot replicate with the other servers";
    }
  }
}

void ProgressJudge::ForgetOldRecords() {
  std::erase_if(servers_, [this](const auto& entry) {
    const ServerRecord& record = entry.second;
    return record.stall.IsForgotten(now_) && record.reach.IsForgotten(now_) &&
           record.isolation.IsForgotten(now_) &&
           now_ - std::max(record.waited_at, record.complained_at) >=
               times_.recovery;
  });
  std::erase_if(links_, [this](const auto& entry) {
    return entry.second.suspicion.IsForgotten(now_);
  });
}

bool ProgressJudge::HasFreshEvidence() const {
  return now_ - evidence_at_ < times_.stall + kTakeoverTime;
}

Sickness ProgressJudge::SicknessOf(uint32_t server) const {
  const auto found = verdicts_.find(server);
  return found == verdicts_.end() ? Sickness::kNone : found->second.sickness;
}

bool ProgressJudge::IsOnProbation(uint32_t server) const {
  const auto found = verdicts_.find(server);
  return found != verdicts_.end() && found->second.on_probation;
}

const ProgressJudge::LinkRecord* ProgressJudge::FindLink(uint32_t a,
                                                         uint32_t b) const {
  const auto found = links_.find(std::minmax(a, b));
  return found == links_.end() ? nullptr : &found->second;
}

bool ProgressJudge::IsBroken(uint32_t a, uint32_t b) const {
  const LinkRecord* link = FindLink(a, b);
  return link != nullptr && link->suspicion.IsConvicted(now_);
}

bool ProgressJudge::IsLinkOnProbation(uint32_t a, uint32_t b) const {
  const LinkRecord* link = FindLink(a, b);
  return link != nullptr && link->suspicion.IsOnProbation(now_);
}

bool ProgressJudge::HasLinkOnProbation() const {
  return std::ranges::any_of(links_, [this](const auto& entry) {
    return entry.second.suspicion.IsOnProbation(now_);
  });
}

}  // namespace paramo
