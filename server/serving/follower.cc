#include "server/serving/follower.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo::serving {
namespace {

// How long a switch waits for a slow replica whose shard has a faster one.
constexpr absl::Duration kLagMax = absl::Seconds(10);
constexpr absl::Duration kSurveyPeriod = absl::Seconds(1);
// The pause between two looks at a pending switch grows within these bounds.
constexpr absl::Duration kSwitchPauseMin = absl::Milliseconds(10);
constexpr absl::Duration kSwitchPauseMax = absl::Milliseconds(500);

absl::Status Loading(uint64_t number) {
  return absl::UnavailableError(absl::StrCat("loading version ", number));
}

}  // namespace

Follower::Follower(const versions::Registry& registry, VersionPool& pool,
                   PeerWatch& peers, FollowerOptions options,
                   const Clock& clock, MetricsRegistry& metrics)
    : registry_(registry),
      pool_(pool),
      peers_(peers),
      options_(std::move(options)),
      clock_(clock),
      version_gauge_(metrics.AddGauge("paramo_serve_version",
                                      "The current version, or 0.")),
      wanted_gauge_(metrics.AddGauge("paramo_serve_wanted_version",
                                     "The version of the alias, or 0.")),
      problem_(absl::UnavailableError("reading the store")) {}

void Follower::Start(std::function<void()> on_switch) {
  on_switch_ = std::move(on_switch);
  next_poll_ = clock_.Now();
  next_survey_ = next_poll_ + kSurveyPeriod;
  thread_.Start("follower", [this] { return Step(); });
}

Follower::Wanted Follower::wanted() const {
  const MutexLock lock(mu_);
  return reported_;
}

absl::Status Follower::problem() const {
  const MutexLock lock(mu_);
  return problem_;
}

absl::Duration Follower::Step() {
  if (clock_.Now() >= next_poll_) {
    polled_ = Poll();
    polled_.Update(pool_.RefreshErasures());
    next_poll_ = clock_.Now() + options_.poll_interval;
  }
  absl::Status problem = polled_;
  if (wanted_.number != 0) problem.Update(Advance());
  if (wanted_.number != 0 && clock_.Now() >= next_survey_) {
    WatchPeers();
    next_survey_ = clock_.Now() + kSurveyPeriod;
  }
  problem.Update(group_problem_);
  Report(problem);
  const absl::Duration pause =
      std::min(next_poll_ - clock_.Now(), kSurveyPeriod);
  if (version_gauge_.Value() == wanted_gauge_.Value()) return pause;
  return std::min(pause, std::clamp((clock_.Now() - target_since_) / 8,
                                    kSwitchPauseMin, kSwitchPauseMax));
}

absl::Status Follower::Poll() {
  PARAMO_ASSIGN_OR_RETURN(versions::VersionList list,
                          registry_.FetchFor(options_.reference));
  if (list.versions.empty() && wanted_.number != 0) {
    return absl::NotFoundError(absl::StrCat(
        registry_.store().url(), " had version ", wanted_.number,
        " and is now missing or empty; check whether the store was moved, "
        "unmounted or deleted"));
  }
  const auto wanted = list.Find(options_.reference);
  if (!wanted.ok()) return Annotate(wanted.status(), registry_.store().url());
  wanted_ = *wanted;
  wanted_gauge_.Set(wanted_.number);
  earlier_ = std::move(list.aliases[options_.reference]);
  if (options_.reference == "latest") {
    for (const auto& entry : list.versions) earlier_.push_back(entry.first);
  }
  list_ = std::move(list);
  const MutexLock lock(mu_);
  reported_ = {wanted_.number, wanted_.snapshot_id};
  return absl::OkStatus();
}

void Follower::ChooseTarget() {
  if (target_ == wanted_.number) return;
  const bool is_progress = std::cmp_less(version_gauge_.Value(), target_) &&
                           target_ < wanted_.number;
  if (!is_progress || failures_.contains(target_) || IsWithdrawn(target_)) {
    SetTarget(wanted_.number);
  }
}

void Follower::SetTarget(uint64_t number) {
  target_ = number;
  target_since_ = loaded_since_ = clock_.Now();
  stand_in_ = 0;
  failures_.clear();
}

bool Follower::TryJoinPeers() {
  uint64_t newest = target_;
  for (const uint64_t number : peers_.ListNextVersions()) {
    if (number > newest && number <= wanted_.number && !IsWithdrawn(number)) {
      newest = number;
    }
  }
  if (newest == target_) return false;
  SetTarget(newest);
  return true;
}

bool Follower::IsWithdrawn(uint64_t number) const {
  const auto last = std::find_if(
      list_.history.rbegin(), list_.history.rend(), [&](const auto& move) {
        return move.alias == options_.reference &&
               (move.from == number || move.to == number);
      });
  // Promoting an older version is a rollback too.
  return last != list_.history.rend() && last->from == number &&
         (last->action != "promote" || last->to < number);
}

absl::Status Follower::Advance() {
  ChooseTarget();
  if (pool_.current() == nullptr) {
    PARAMO_RETURN_IF_ERROR(AdvanceStartup());
    ChooseTarget();
  }
  const absl::StatusOr<VersionPtr> prepared = Prepare(target_);
  if (!prepared.ok() || *prepared == nullptr) {
    loaded_since_ = clock_.Now();
    return prepared.status();
  }
  const LoadedVersion& version = **prepared;
  const bool is_wanted = version.number == wanted_.number;
  if (is_wanted && version.snapshot_id != wanted_.snapshot_id) {
    return absl::FailedPreconditionError(
        absl::StrCat("the store was replaced and has another version ",
                     version.number, "; restart the replica to serve it"));
  }
  if (version.number != pool_.current()->number) {
    peers_.Refresh();
    const PeerSurvey survey = peers_.Survey(version.number);
    if (!survey.coverage.ok() && TryJoinPeers()) return absl::OkStatus();
    // A peer may skip a version that is already outdated.
    if (clock_.Now() - loaded_since_ < kLagMax &&
        ((survey.some_lag && is_wanted) || !survey.coverage.ok())) {
      return absl::OkStatus();
    }
    PARAMO_RETURN_IF_ERROR(survey.coverage);
    Switch(version.number);
  }
  if (!version.HasDamagedLayer()) return version.warning;
  return absl::DataLossError("a file in --data-dir is damaged; reloading it");
}

absl::Status Follower::AdvanceStartup() {
  const uint64_t number = stand_in_ != 0 ? stand_in_ : target_;
  const absl::StatusOr<VersionPtr> version = Prepare(number);
  if (version.ok() && *version == nullptr) return Loading(number);
  peers_.Refresh();
  const PeerSurvey survey = peers_.Survey(number);
  if (version.ok() && survey.coverage.ok()) {
    Switch(number);
    return absl::OkStatus();
  }
  // Join the version that the other replicas serve, or else take the alias's
  // previous version. A fixed version has no substitute.
  if (!earlier_.empty() && survey.other_version != 0 &&
      !failures_.contains(survey.other_version)) {
    stand_in_ = survey.other_version;
    return Loading(stand_in_);
  }
  if (version.ok()) {
    // The other shards may be starting too, and waiting with the wanted one.
    if (!TryJoinPeers() && stand_in_ != 0 &&
        pool_.Get(target_, {}).value_or(nullptr)) {
      stand_in_ = 0;
    }
    return survey.coverage;
  }
  const auto untried =
      std::find_if(earlier_.rbegin(), earlier_.rend(),
                   [&](uint64_t one) { return !failures_.contains(one); });
  stand_in_ = untried == earlier_.rend() ? 0 : *untried;
  return stand_in_ != 0 ? Loading(stand_in_) : version.status();
}

absl::StatusOr<VersionPtr> Follower::Prepare(uint64_t number) {
  absl::StatusOr<VersionPtr> version = pool_.Prepare(number);
  if (!version.ok()) {
    failures_[number] = version.status();
  } else if (*version != nullptr) {
    failures_.erase(number);
  }
  if (failures_.contains(number)) return failures_[number];
  return version;
}

void Follower::Switch(uint64_t number) {
  FaultPoint("serve.switch.before");
  pool_.SwitchToPrepared();
  FaultPoint("serve.switch.after");
  LogInfo("serving version %d", number);
  const auto failure = failures_.find(target_);
  Report(failure != failures_.end() ? failure->second
                                    : pool_.current()->warning);
  on_switch_();
  version_gauge_.Set(number);
}

void Follower::WatchPeers() {
  peers_.Refresh();
  for (const uint64_t number : peers_.ListNextVersions()) pool_.Keep(number);
  // Peers read the alias at different times, so a difference must last.
  const absl::Status mismatch = peers_.CheckFlags(list_, wanted_);
  if (std::exchange(flag_mismatch_, mismatch) != mismatch) {
    flag_mismatch_since_ = clock_.Now();
  }
  const bool lasts =
      clock_.Now() - flag_mismatch_since_ > options_.poll_interval;
  group_problem_ = lasts ? mismatch : absl::OkStatus();
  const VersionPtr current = pool_.current();
  if (current == nullptr) return;
  // One failed survey may be a brief pause of a peer.
  const absl::Status coverage = peers_.Survey(current->number).coverage;
  if (std::exchange(lacked_shard_, !coverage.ok())) {
    group_problem_.Update(coverage);
  }
}

void Follower::Report(const absl::Status& problem) {
  {
    const MutexLock lock(mu_);
    if (std::exchange(problem_, problem) == problem || problem.ok()) return;
  }
  if (absl::IsUnavailable(problem) && version_gauge_.Value() == 0) {
    LogInfo("not ready: %s", problem.message());
  } else {
    LogWarning("%s", ToString(problem));
  }
}

}  // namespace paramo::serving
