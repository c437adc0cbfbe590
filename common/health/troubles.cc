#include "common/health/troubles.h"

#include <algorithm>
#include <utility>

#include "common/base/log.h"

namespace paramo::health {
namespace {

constexpr size_t kCauseBytesMax = 512;

}  // namespace

const char* ActivityName(Activity activity) {
  constexpr std::array<const char*, kActivityCount> kNames = {
      "push", "pull",     "scan",  "waiting", "merge",
      "copy", "catch-up", "drain", "failover"};
  return kNames[static_cast<size_t>(activity)];
}

void Troubles::NoteFailure(const Work& work, absl::string_view cause,
                           absl::Duration patience) {
  {
    MutexLock lock(mu_);
    if (work_.size() >= kWorkMax && patience > absl::ZeroDuration() &&
        !work_.contains(work)) {
      return;
    }
    const absl::Duration now = clock_.Now();
    const auto [entry, is_new] = work_.try_emplace(work);
    Failures& failures = entry->second;
    if (is_new) {
      failing_[BucketOf(work)].fetch_add(1, std::memory_order_relaxed);
      failures.first = now;
    }
    failures.last = now;
    ++failures.count;
    failures.is_trouble |= now - failures.first >= patience;
    if (!failures.is_trouble) return;
    failures.cause = std::string(cause.substr(0, kCauseBytesMax));
    if (std::exchange(logged_[static_cast<size_t>(work.activity)], true)) {
      return;
    }
  }
  LogWarning("health: trouble with '%s': %s", ActivityName(work.activity),
             Printable(cause, kCauseBytesMax));
}

void Troubles::Remove(const Work& work) {
  MutexLock lock(mu_);
  if (work_.erase(work) > 0) {
    failing_[BucketOf(work)].fetch_sub(1, std::memory_order_relaxed);
  }
}

void Troubles::Forget(absl::FunctionRef<bool(const Work&)> matches) {
  MutexLock lock(mu_);
  RemoveIf([&](const Work& work, const Failures&) { return matches(work); });
}

void Troubles::RemoveIf(
    absl::FunctionRef<bool(const Work&, const Failures&)> matches) {
  std::erase_if(work_, [&](const auto& entry) {
    if (!matches(entry.first, entry.second)) return false;
    failing_[BucketOf(entry.first)].fetch_sub(1, std::memory_order_relaxed);
    return true;
  });
}

std::vector<Trouble> Troubles::Update() {
  std::array<Trouble, kActivityCount> all;
  std::vector<const char*> ended;
  {
    MutexLock lock(mu_);
    const absl::Duration now = clock_.Now();
    RemoveIf([&](const Work&, const Failures& failures) {
      return now - failures.last >= kLinger;
    });
    std::array<absl::Duration, kActivityCount> latest;
    for (const auto& [work, failures] : work_) {
      if (!failures.is_trouble) continue;
      const auto index = static_cast<size_t>(work.activity);
      Trouble& trouble = all[index];
      if (trouble.count == 0 || failures.last > latest[index]) {
        latest[index] = failures.last;
        trouble.cause = failures.cause;
      }
      trouble.activity = ActivityName(work.activity);
      trouble.affects_clients = AffectsClients(work.activity);
      trouble.duration = std::max(trouble.duration, now - failures.first);
      trouble.count += failures.count;
    }
    for (size_t i = 0; i < kActivityCount; ++i) {
      if (all[i].count == 0 && std::exchange(logged_[i], false)) {
        ended.push_back(ActivityName(static_cast<Activity>(i)));
      }
    }
  }
  for (const char* name : ended) {
    LogInfo("health: the trouble with '%s' has ended", name);
  }
  std::vector<Trouble> ongoing;
  for (Trouble& trouble : all) {
    if (trouble.count > 0) ongoing.push_back(std::move(trouble));
  }
  return ongoing;
}

}  // namespace paramo::health
