#include "common/health/holdup_watch.h"

#include <algorithm>
#include <span>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "common/base/log.h"
#include "paramo/v1/control.pb.h"

namespace paramo::health {
namespace {

using v1::WorkerActivity;

constexpr absl::Duration kHoldupAfter = absl::Seconds(10);
constexpr absl::Duration kSilentAfter = absl::Seconds(5);
// Twice the time within which a failover completes.
constexpr absl::Duration kServerWaitMax = absl::Seconds(30);
// For a start, a save or an evaluation.
constexpr absl::Duration kChoreMax = absl::Minutes(10);
constexpr double kSlowFactor = 2;
// A worker that is already named stays so down to this, so noise ends no alert.
constexpr double kStillSlowFactor = 1.3;
constexpr double kSlowWaitShare = 1.0 / 3;
// Of its step, which a slow worker must spend beyond the usual time.
constexpr double kSlowStepShare = 0.2;
constexpr int kSlowReportsMin = 3;
constexpr int kAwaitedNamedMax = 4;

// Of the workers that others wait for, only those of the highest blame are
// named. A chore outranks a stall, because a worker that seems stalled may be
// waiting for that chore in a call that Paramo does not see.
enum class Blame { kNone, kLost, kWorking, kStalled, kChore, kSilent };

double OwnMs(const v1::WorkerReport& worker) {
  return worker.progress().input_ms() + worker.progress().compute_ms();
}

const char* ChoreOf(WorkerActivity::State state) {
  if (state == WorkerActivity::STARTING) return "starting";
  if (state == WorkerActivity::SAVING) return "saving";
  return state == WorkerActivity::EVALUATING ? "evaluating" : nullptr;
}

// Short calls belong to the worker's own work, as in an evaluation.
bool IsHeldByServers(const WorkerActivity& activity) {
  return activity.state() == WorkerActivity::AWAITS_SERVERS &&
         activity.state_ms() >= 1000;
}

}  // namespace

std::string NameWorker(const v1::JobReport& job,
                       const v1::WorkerReport& worker) {
  const std::string host = Printable(worker.host());
  if (job.is_federation()) return "site " + host;
  const WorkerActivity& activity = worker.progress().activity();
  return absl::StrCat("rank ",
                      activity.has_rank() ? activity.rank() : worker.worker(),
                      " (", host, ", pid ", worker.pid(), ")");
}

std::string DescribeHoldup(const v1::JobHoldup& holdup) {
  if (holdup.kind() == v1::JobHoldup::NONE) return "";
  const bool is_one = holdup.waiting() == 1;
  if (holdup.kind() == v1::JobHoldup::SLOW) {
    return absl::StrCat(holdup.waiting(),
                        is_one ? " worker waits" : " workers wait", " for ",
                        holdup.awaited());
  }
  return absl::StrFormat("%d %s waited %.0f s for %s", holdup.waiting(),
                         is_one ? "worker has" : "workers have",
                         holdup.seconds(), holdup.awaited());
}

// One worker in one observation.
struct HoldupWatch::Member {
  struct Charge {
    Blame blame = Blame::kNone;
    bool expected = false;
    std::string clause = {};  // completes ", which"
  };

  const WorkerActivity& activity() const {
    return report.progress().activity();
  }
  bool is_known() const {
    return activity().state() != WorkerActivity::UNKNOWN;
  }
  absl::Duration silence() const {
    return absl::Milliseconds(report.silent_ms());
  }
  bool is_heard() const { return report.live() && silence() < kSilentAfter; }
  bool is_lost() const {
    return !report.live() && report.left_because() != "done";
  }
  bool is_timed() const {
    return is_heard() && is_known() && report.progress().step_ms_p50() > 0;
  }

  // Judges a worker for which others have been waiting for `wait`.
  Charge Judge(absl::Duration wait, absl::Duration now) const;

  const v1::WorkerReport& report;
  Track& track;
  Clocks clocks;
  bool has_stepped;       // since the last observation
  absl::Duration waited;  // likewise
};

struct HoldupWatch::Finding {
  v1::JobHoldup::Kind kind = v1::JobHoldup::NONE;
  std::vector<std::pair<const Member*, std::string>> awaited = {};  // clauses
  std::set<uint32_t> waiting = {};
  absl::Duration duration = {};
  bool expected = true;
};

HoldupWatch::Member::Charge HoldupWatch::Member::Judge(
    absl::Duration wait, absl::Duration now) const {
  const absl::Duration stalled = now - track.active_at;
  // A peer that took nearly as long, as in a shared evaluation, is no victim.
  const bool is_behind = 2 * wait >= stalled;
  if (!report.live()) {
    if (!is_lost() || !is_behind) return {};
    return {
        Blame::kLost, false,
        report.left_because() == "dead" ? "has lost its lease" : "has failed"};
  }
  if (!is_heard()) {
    return {Blame::kSilent, false,
            absl::StrCat("has been silent for ",
                         absl::ToInt64Seconds(silence()), " s")};
  }
  const absl::Duration in_state = absl::Milliseconds(activity().state_ms());
  if (const char* chore = ChoreOf(activity().state())) {
    return {Blame::kChore, std::min(in_state, wait) < kChoreMax,
            absl::StrCat("is ", chore)};
  }
  if (IsHeldByServers(activity())) {
    const bool expected = in_state < kServerWaitMax;
    return {expected ? Blame::kWorking : Blame::kStalled, expected,
            "waits for servers"};
  }
  if (!is_behind || stalled < kHoldupAfter ||
      stalled < 2 * absl::Milliseconds(OwnMs(report))) {
    return {Blame::kWorking, true, "is still working"};
  }
  return {Blame::kStalled, false,
          absl::StrCat("has ended no step for ", absl::ToInt64Seconds(stalled),
                       " s")};
}

HoldupWatch::HoldupWatch() : holdup_(std::make_unique<v1::JobHoldup>()) {}
HoldupWatch::~HoldupWatch() = default;

bool HoldupWatch::is_alarming() const {
  return holdup_->kind() != v1::JobHoldup::NONE && !holdup_->expected();
}

void HoldupWatch::Observe(const v1::JobReport& job,
                          std::span<const Clocks> clocks, absl::Duration now) {
  observed_at_ = now;
  std::vector<Member> members;
  std::vector<double> own_ms;
  std::map<uint32_t, Track> earlier = std::exchange(tracks_, {});
  covers_all_ = true;
  for (const v1::WorkerReport& worker : job.workers()) {
    tracks_.insert(earlier.extract(worker.worker()));
    members.push_back(
        Update(worker, clocks.empty() ? Clocks() : clocks[members.size()]));
    covers_all_ &= !worker.live() || members.back().is_known();
    if (members.back().is_timed()) own_ms.push_back(OwnMs(worker));
  }
  // A NaN, which only a faulty client reports, would break the sort.
  std::erase_if(own_ms, [](double ms) { return !(ms >= 0); });
  std::ranges::sort(own_ms);
  const double usual_ms = own_ms.empty() ? 0 : own_ms[(own_ms.size() - 1) / 2];
  UpdateStreaks(members, usual_ms);

  Finding found = FindBlocked(members);
  if (found.expected) {
    Finding slow = FindSlow(members, usual_ms);
    if (!slow.awaited.empty()) found = std::move(slow);
  }
  holdup_->Clear();
  waiting_ = std::move(found.waiting);
  if (found.awaited.empty()) return;
  holdup_->set_kind(found.kind);
  holdup_->set_waiting(waiting_.size());
  holdup_->set_seconds(absl::ToDoubleSeconds(found.duration));
  holdup_->set_expected(found.expected);
  std::string& text = *holdup_->mutable_awaited();
  for (const auto& [member, clause] : found.awaited) {
    if (holdup_->workers_size() == kAwaitedNamedMax) {
      absl::StrAppend(&text, ", and ", found.awaited.size() - kAwaitedNamedMax,
                      " more");
      break;
    }
    holdup_->add_workers(member->report.worker());
    absl::StrAppend(&text, text.empty() ? "" : ", and ",
                    NameWorker(job, member->report), ", which ", clause);
  }
}

HoldupWatch::Member HoldupWatch::Update(const v1::WorkerReport& worker,
                                        Clocks clocks) {
  const v1::WorkerProgress& progress = worker.progress();
  const WorkerActivity& activity = progress.activity();
  const auto [entry, is_new] = tracks_.try_emplace(worker.worker());
  Track& track = entry->second;
  const auto changes = [is_new = is_new](uint64_t& known, uint64_t value) {
    return std::exchange(known, value) != value || is_new;
  };
  const bool has_stepped =
      changes(track.steps, progress.clock() + progress.examples());
  // A rank's next holder counts from zero again.
  const uint64_t before = std::min(track.waited_ms, activity.waited_ms());
  const bool has_waited = changes(track.waited_ms, activity.waited_ms());
  const bool has_called = changes(track.collectives, activity.collectives());
  const bool has_reason =
      ChoreOf(activity.state()) != nullptr || IsHeldByServers(activity);
  if (has_called) track.collectives_at = observed_at_;
  if (changes(track.awaited, clocks.awaited)) track.awaited_at = observed_at_;
  if (has_stepped || has_waited || has_called ||
      (has_reason && worker.live())) {
    track.active_at = observed_at_;
  }
  return {worker, track, clocks, has_stepped,
          absl::Milliseconds(is_new ? 0 : track.waited_ms - before)};
}

HoldupWatch::Finding HoldupWatch::FindBlocked(
    const std::vector<Member>& members) const {
  uint64_t lowest_clock = UINT64_MAX;
  uint64_t fewest_calls = UINT64_MAX;
  for (const Member& one : members) {
    if (one.report.live()) {
      lowest_clock = std::min(lowest_clock, one.clocks.reached);
    }
    if (one.activity().has_collectives() &&
        (one.report.live() || one.is_lost())) {
      fewest_calls = std::min(fewest_calls, one.activity().collectives());
    }
  }

  Finding found = {v1::JobHoldup::BLOCKED};
  bool awaits_all = false;  // as in a collective or a barrier
  uint64_t awaited_clock = 0;
  for (const Member& one : members) {
    if (!one.is_heard()) continue;
    const WorkerActivity& activity = one.activity();
    const bool pulls =
        one.clocks.awaited > lowest_clock &&
        (!one.is_known() || activity.state() == WorkerActivity::AWAITS_SERVERS);
    absl::Duration wait;
    if (activity.state() == WorkerActivity::AWAITS_WORKERS) {
      wait = absl::Milliseconds(activity.state_ms());
    } else if (pulls) {
      wait = observed_at_ - one.track.awaited_at;
      if (one.is_known()) {  // a prefetched pull is older than the wait for it
        wait = std::min(wait, absl::Milliseconds(activity.state_ms()));
      }
    } else if (activity.state() == WorkerActivity::BUSY &&
               activity.collectives() > fewest_calls) {
      wait = observed_at_ - one.track.collectives_at;
    } else {
      continue;
    }
    found.waiting.insert(one.report.worker());
    if (wait < kHoldupAfter) continue;
    found.duration = std::max(found.duration, wait);
    awaits_all |= !pulls;
    if (pulls) awaited_clock = std::max(awaited_clock, one.clocks.awaited);
  }

  Blame highest = Blame::kNone;
  bool may_be_unknown = false;  // the awaited worker may report no activity
  for (const Member& one : members) {
    if (found.waiting.contains(one.report.worker())) continue;
    if (!one.report.live() || one.clocks.reached >= awaited_clock) {
      if (!awaits_all) continue;
      if (one.is_heard() && !one.is_known()) {
        may_be_unknown = true;
        continue;
      }
    }
    Member::Charge charge = one.Judge(found.duration, observed_at_);
    if (charge.blame == Blame::kNone || charge.blame < highest) continue;
    if (std::exchange(highest, charge.blame) < charge.blame) {
      found.awaited.clear();
      found.expected = true;
    }
    found.awaited.emplace_back(&one, std::move(charge.clause));
    found.expected &= charge.expected;
  }
  return highest == Blame::kLost && may_be_unknown ? Finding() : found;
}

void HoldupWatch::UpdateStreaks(const std::vector<Member>& members,
                                double usual_ms) {
  absl::Duration waited;
  int64_t peers = 0;
  for (const Member& one : members) {
    if (!one.is_timed() || OwnMs(one.report) > kSlowFactor * usual_ms) continue;
    waited += one.waited;
    ++peers;
  }
  if (peers > 0) peers_waited_ += waited / peers;

  for (const Member& one : members) {
    std::optional<Streak>& streak = one.track.slow;
    const double own_ms = OwnMs(one.report);
    const bool is_named =
        streak && streak->last_at - streak->first_at >= kHoldupAfter;
    const double factor = is_named ? kStillSlowFactor : kSlowFactor;
    const bool is_out_of_date =
        streak && !one.has_stepped &&
        observed_at_ - streak->last_at >
            kSilentAfter + 2 * absl::Milliseconds(own_ms);
    const double step_ms = one.report.progress().step_ms_p50();
    const bool is_slow = own_ms > factor * usual_ms &&
                         own_ms - usual_ms >= kSlowStepShare * step_ms;
    if (!one.is_timed() || !is_slow || is_out_of_date) {
      streak.reset();
    } else if (one.has_stepped) {
      if (!streak) streak = Streak{observed_at_, observed_at_, peers_waited_};
      streak->last_at = observed_at_;
      ++streak->reports;
    }
  }
}

HoldupWatch::Finding HoldupWatch::FindSlow(const std::vector<Member>& members,
                                           double usual_ms) const {
  Finding found = {.kind = v1::JobHoldup::SLOW, .expected = false};
  for (const Member& one : members) {
    const std::optional<Streak>& streak = one.track.slow;
    if (!streak) {
      if (one.is_heard()) found.waiting.insert(one.report.worker());
      continue;
    }
    const absl::Duration lasted = streak->last_at - streak->first_at;
    if (lasted < kHoldupAfter || streak->reports < kSlowReportsMin ||
        peers_waited_ - streak->peers_waited < kSlowWaitShare * lasted) {
      continue;
    }
    found.duration = std::max(found.duration, lasted);
    found.awaited.emplace_back(
        &one, absl::StrFormat("needs %.1f ms of its own per step against %.1f",
                              OwnMs(one.report), usual_ms));
  }
  return found;
}

}  // namespace paramo::health
