#include "server/coordinator/placement/liveness.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"

namespace paramo {
namespace {

// Of one server; of a silent one only the first counts.
constexpr size_t kProbesRemembered = 64;

}  // namespace

void Liveness::Track(uint32_t server, uint64_t incarnation, absl::Duration now,
                     absl::Duration grace) {
  MutexLock lock(mu_);
  if (!servers_.contains(server)) applied_.insert(0);
  Server& entry = servers_[server];
  if (entry.incarnation != incarnation) {
    SetApplied(entry, 0);
    entry.last_heartbeat.reset();
  }
  entry.incarnation = incarnation;
  entry.last_heard = now;
  entry.grace = grace;
  entry.asked.clear();
  entry.data_progress = 0;
  entry.worked_at = -absl::InfiniteDuration();
  entry.patient_until = now + kProbeGrace;
}

Liveness::Server* Liveness::Find(uint32_t server, uint64_t incarnation) {
  auto it = servers_.find(server);
  const bool up = it != servers_.end() && it->second.incarnation == incarnation;
  return up ? &it->second : nullptr;
}

void Liveness::Forget(uint32_t server, uint64_t incarnation) {
  MutexLock lock(mu_);
  const Server* const entry = Find(server, incarnation);
  if (entry == nullptr) return;
  applied_.erase(applied_.find(entry->applied_version));
  servers_.erase(server);
}

void Liveness::SetApplied(Server& server, uint64_t version) {
  applied_.erase(applied_.find(server.applied_version));
  applied_.insert(server.applied_version = version);
}

void Liveness::SetUnawaited(std::set<uint32_t> servers) {
  MutexLock lock(mu_);
  unawaited_ = std::move(servers);
}

uint64_t Liveness::AppliedByAll() const {
  MutexLock lock(mu_);
  if (unawaited_.empty() && !applied_.empty()) return *applied_.begin();
  uint64_t version = ~uint64_t{0};
  for (const auto& [id, server] : servers_) {
    if (unawaited_.contains(id)) continue;
    version = std::min(version, server.applied_version);
  }
  return version;
}

absl::StatusOr<bool> Liveness::Hear(
    uint32_t server, uint64_t incarnation, uint64_t applied_version,
    absl::Duration now, const std::map<uint32_t, uint64_t>& open_rounds,
    uint64_t data_progress) {
  MutexLock lock(mu_);
  Server* const entry = Find(server, incarnation);
  if (entry == nullptr) {
    return absl::NotFoundError(absl::StrCat(
        "server ", server, " is not up under this incarnation; register"));
  }
  for (const auto& [job, round] : open_rounds) {
    uint64_t& highest = open_rounds_[job];
    highest = std::max(highest, round);
  }
  entry->last_heard = std::max(entry->last_heard, now);
  entry->last_heartbeat = now;
  entry->grace = absl::ZeroDuration();
  if (data_progress > entry->data_progress) {
    entry->data_progress = data_progress;
    entry->worked_at = now;
  }
  if (applied_version <= entry->applied_version) return false;
  SetApplied(*entry, applied_version);
  return true;
}

absl::Duration Liveness::Asked(uint32_t server, uint64_t incarnation,
                               absl::Duration now) {
  MutexLock lock(mu_);
  Server* const entry = Find(server, incarnation);
  if (entry == nullptr) return absl::ZeroDuration();
  if (entry->asked.size() < kProbesRemembered) entry->asked.push_back(now);
  return entry->UnansweredFor(now);
}

void Liveness::Answered(uint32_t server, uint64_t incarnation,
                        absl::Duration asked_at, absl::Duration now) {
  MutexLock lock(mu_);
  answer_at_ = std::max(answer_at_, now);
  Server* const entry = Find(server, incarnation);
  if (entry == nullptr) return;
  std::erase_if(entry->asked,
                [&](absl::Duration at) { return at <= asked_at; });
  entry->patient_until = -absl::InfiniteDuration();
}

absl::Duration Liveness::Server::UnansweredFor(absl::Duration now) const {
  if (asked.empty()) return absl::ZeroDuration();
  const absl::Duration silence = now - std::max(asked.front(), patient_until);
  if (silence > kBusyPatience) return silence;
  return std::min(silence, now - worked_at);
}

uint64_t Liveness::OpenRound(uint32_t job) const {
  MutexLock lock(mu_);
  auto it = open_rounds_.find(job);
  return it == open_rounds_.end() ? 0 : it->second;
}

void Liveness::ForgetJobs(absl::FunctionRef<bool(uint32_t job)> is_gone) {
  MutexLock lock(mu_);
  if (open_rounds_.size() <= 2 * kJobsMax) return;
  std::erase_if(open_rounds_,
                [&](const auto& entry) { return is_gone(entry.first); });
}

size_t Liveness::Count() const {
  MutexLock lock(mu_);
  return servers_.size();
}

std::optional<absl::Duration> Liveness::LastHeartbeat(
    uint32_t server, uint64_t incarnation) const {
  MutexLock lock(mu_);
  const auto found = servers_.find(server);
  if (found == servers_.end() || found->second.incarnation != incarnation) {
    return std::nullopt;
  }
  return found->second.last_heartbeat;
}

std::map<uint32_t, uint64_t> Liveness::ListApplied() const {
  std::map<uint32_t, uint64_t> applied;
  MutexLock lock(mu_);
  for (const auto& [id, server] : servers_) {
    applied.emplace_hint(applied.end(), id, server.applied_version);
  }
  return applied;
}

std::vector<Liveness::Silent> Liveness::FindSilent(absl::Duration now) const {
  std::vector<Silent> silent;
  MutexLock lock(mu_);
  const absl::Duration overdue = times_.ByHeartbeat(kOverdueTime);
  absl::Duration patience = times_.failure;
  for (const auto& [id, server] : servers_) {
    const absl::Duration silence = server.SilentFor(now);
    if (silence > times_.failure - overdue && silence <= times_.failure) {
      patience = times_.failure + overdue;
    }
  }
  for (const auto& [id, server] : servers_) {
    const absl::Duration silence = server.SilentFor(now);
    if (silence > patience) {
      silent.push_back({id, server.incarnation, silence});
    }
  }
  return silent;
}

std::vector<Liveness::Silent> Liveness::FindUnanswering(
    absl::Duration now) const {
  std::vector<Silent> unanswering;
  const absl::Duration late = times_.ByHeartbeat(kProbeLate);
  MutexLock lock(mu_);
  for (const auto& [id, server] : servers_) {
    const absl::Duration silence =
        server.UnansweredFor(std::min(now, answer_at_));
    if (silence > late) {
      unanswering.push_back({id, server.incarnation, silence});
    }
  }
  return unanswering;
}

std::vector<uint32_t> Liveness::FindBehind(uint64_t version) const {
  std::vector<uint32_t> behind;
  MutexLock lock(mu_);
  for (const auto& [id, server] : servers_) {
    if (server.applied_version < version && !unawaited_.contains(id)) {
      behind.push_back(id);
    }
  }
  return behind;
}

}  // namespace paramo
