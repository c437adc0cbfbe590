#include "server/federated/site_times_internal.h"

#include <algorithm>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/federated/limits.h"

namespace paramo::federated {

void SiteTimes::Hear(const std::string& site, absl::Duration now) {
  const auto [entry, is_new] = sites_.try_emplace(site);
  if (is_new) {
    entry->second.number = next_number_++;
    entry->second.since = now;
  }
  entry->second.heard_at = now;
}

void SiteTimes::NoteTask(const std::string& site, bool has_task,
                         absl::Duration now) {
  const auto found = sites_.find(site);
  if (found == sites_.end() || found->second.has_task == has_task) return;
  EndPhase(found->second, now);
  found->second.has_task = has_task;
  found->second.uploads = false;
}

void SiteTimes::NoteContribution(const std::string& site,
                                 const v1::ContributeRequest& request,
                                 bool is_last, absl::Duration now) {
  const auto found = sites_.find(site);
  if (found == sites_.end() || !found->second.has_task) return;
  Site& own = found->second;
  own.heard_at = now;
  EndPhase(own, now);
  v1::WorkerProgress& open = own.open;
  if (!own.uploads && request.fetch_ms() > 0) {
    const double fetch_ms = std::min(request.fetch_ms(), open.compute_ms());
    open.set_pull_ms(open.pull_ms() + fetch_ms);
    open.set_compute_ms(open.compute_ms() - fetch_ms);
  }
  own.has_task = own.uploads = !is_last;
  if (!is_last || request.phase() != v1::PHASE_UPDATE) return;
  open.set_clock(own.last.clock() + 1);
  open.set_step_ms_p50(open.pull_ms() + open.compute_ms() + open.push_ms() +
                       open.wait_ms());
  open.set_step_ms_p99(open.step_ms_p50());
  own.last = std::exchange(open, {});
}

void SiteTimes::EndPhase(Site& site, absl::Duration now) {
  const absl::Duration spent = now - std::exchange(site.since, now);
  const double ms = absl::ToDoubleMilliseconds(spent);
  v1::WorkerProgress& open = site.open;
  if (site.uploads) {
    open.set_push_ms(open.push_ms() + ms);
  } else if (site.has_task) {
    open.set_compute_ms(open.compute_ms() + ms);
  } else {
    open.set_wait_ms(open.wait_ms() + ms);
    site.waited += spent;
  }
}

void SiteTimes::Observe(const Round* round, absl::Duration now,
                        v1::JobReport& report) {
  using Activity = v1::WorkerActivity;
  // A lost site stays for a while, because the next round may need it.
  std::erase_if(sites_, [&](const auto& entry) {
    const bool has_room = sites_.size() <= kSitesMax;
    return now - entry.second.heard_at >
           (has_room ? absl::Minutes(30) : kSiteTimeout);
  });
  std::set<std::string> awaited;
  for (size_t member = 0; round != nullptr && member < round->size();
       ++member) {
    if (!round->Awaits(member)) continue;
    awaited.insert(round->stored().members(member).site().name());
  }
  v1::JobReport involved = report;
  for (auto& [name, site] : sites_) {
    const bool is_awaited = awaited.contains(name);
    // A site that is stopped does not fetch its task.
    if (is_awaited) NoteTask(name, /*has_task=*/true, now);
    v1::WorkerReport& worker = *report.add_workers();
    worker.set_worker(site.number);
    worker.set_host(name);
    worker.set_live(now - site.heard_at <= kSiteTimeout);
    if (!worker.live()) worker.set_left_because("dead");
    worker.set_silent_ms(absl::ToInt64Milliseconds(now - site.heard_at));
    *worker.mutable_progress() = site.last;
    Activity& activity = *worker.mutable_progress()->mutable_activity();
    const bool evaluates = is_awaited && round->phase() == v1::PHASE_EVALUATE;
    activity.set_state(!site.has_task           ? Activity::AWAITS_WORKERS
                       : site.last.clock() == 0 ? Activity::STARTING
                       : evaluates              ? Activity::EVALUATING
                       : site.uploads           ? Activity::AWAITS_SERVERS
                                                : Activity::BUSY);
    activity.set_state_ms(absl::ToInt64Milliseconds(now - site.since));
    activity.set_waited_ms(absl::ToInt64Milliseconds(site.waited) +
                           (site.has_task ? 0 : activity.state_ms()));
    // Nobody waits for a site that has missed a deadline, unless too few are
    // ready for the next round.
    const bool is_idle = !site.has_task && now - site.heard_at < kLongPollMax;
    if (is_awaited || is_idle || round == nullptr) {
      *involved.add_workers() = worker;
    }
  }
  if (report.state().phase() != v1::JOB_PHASE_RUNNING) involved.clear_workers();
  watch_.Observe(involved, {}, now);
  *report.mutable_holdup() = watch_.holdup();
  // Sites differ in their data and machines, which is no fault of the cluster.
  const bool is_slow = watch_.holdup().kind() == v1::JobHoldup::SLOW;
  if (is_slow) report.mutable_holdup()->set_expected(true);

  // It has no times, so that it stays the same while the cause lasts.
  warning_.clear();
  for (const v1::WorkerReport& worker : involved.workers()) {
    if (!watch_.is_alarming() ||
        !std::ranges::contains(watch_.holdup().workers(), worker.worker())) {
      continue;
    }
    const char* start =
        is_slow ? "the rounds keep waiting for " : "the rounds are blocked by ";
    absl::StrAppend(&warning_, warning_.empty() ? start : ", ",
                    health::NameWorker(involved, worker));
  }
}

bool SiteTimes::Warns(const std::string& site) const {
  const auto found = sites_.find(site);
  return found != sites_.end() && watch_.Warns(found->second.number);
}

}  // namespace paramo::federated
