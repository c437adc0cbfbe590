#include "server/coordinator/snapshots/cluster_cut.h"

#include <algorithm>
#include <functional>
#include <future>
#include <optional>
#include <set>
#include <string>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo {
namespace {

constexpr absl::Duration kCutTimeout = absl::Minutes(1);
// A change of the cluster state ends an attempt, and rebuilding a replica makes
// one for each shard. The timeout then starts again, up to this total.
constexpr absl::Duration kChangingCutTimeout = absl::Minutes(10);
// A hold that times out is doubled, until it outlasts the slowest push. The
// first timeouts that laggards have caused do not count, because the waits for
// the laggards remove that cause.
constexpr absl::Duration kHoldFirst = absl::Milliseconds(100);
constexpr absl::Duration kHoldMax = absl::Seconds(3);
constexpr int kLaggardWaitsBeforeDoubling = 2;
static_assert(kHoldMax < kStalledAfter,
              "a hold must not make a client seem dead");
// Pushes run this many times as long as they were held before the next hold.
constexpr int kRestPerHold = 4;
constexpr absl::Duration kRestMin = absl::Milliseconds(50);
constexpr absl::Duration kGroupsPoll = absl::Milliseconds(5);
constexpr absl::Duration kTurnPoll = absl::Milliseconds(10);
constexpr absl::Duration kHandoversPoll = absl::Milliseconds(50);
constexpr absl::Duration kLaggardsPoll = absl::Milliseconds(50);

std::string DescribeLag(const CutLevel& level, const v1::ClusterState& state) {
  for (const v1::JobState& job : state.jobs()) {
    if (!level.rounds.contains(job.id())) continue;
    return absl::StrCat("round ", level.rounds.at(job.id()) - 1, " of job ",
                        job.name(), " has closed on only some shards");
  }
  if (level.colours.empty()) return "some shards have uncommitted records";
  return absl::StrCat("a push of session ", level.colours.begin()->first,
                      " has reached only some of its shards");
}

}  // namespace

absl::Status CutStateChanged() {
  return absl::AbortedError("the cluster state changed during the cut");
}

absl::Status WithCore(const Leadership& leadership, bool& deposed,
                      CoreStep step) {
  const absl::StatusOr<std::shared_ptr<Term>> term = leadership.Current();
  deposed |= !term.ok();
  PARAMO_RETURN_IF_ERROR(term.status());
  // Shared with the loop, which may still be in set_value when this returns.
  auto result = std::make_shared<std::promise<absl::Status>>();
  std::future<absl::Status> done = result->get_future();
  const absl::Status posted =
      (*term)->loop->Post([result, step](Core& core, absl::Duration) {
        result->set_value(core.suspension().ok() ? step(core)
                                                 : core.suspension());
      });
  return posted.ok() ? done.get() : absl::AbortedError(posted.message());
}

ClusterCut::ClusterCut(const CutContext& context, uint64_t id,
                       PrimaryClaim& claim, CutSubject& subject,
                       v1::SnapshotProgress& progress)
    : context_(context),
      claim_(claim),
      subject_(subject),
      progress_(progress),
      entry_(context.attempts, id) {}

ClusterCut::~ClusterCut() = default;

absl::StatusOr<std::vector<v1::PollReply>> ClusterCut::Run() {
  progress_.set_phase(v1::SnapshotProgress::CUTTING);
  groups_ = GroupPauses();
  first_held_at_ = absl::InfiniteDuration();
  hold_limit_ = kHoldFirst;
  absl::Status status = HoldConsistentState();
  if (status.ok()) status = Cut();
  if (status == CutStateChanged()) subject_.OnStateChanged();
  if (!status.ok()) agents_ = nullptr;
  laggards_.Release();
  entry_.EndTurn();
  ResumeGroups();
  progress_.clear_waiting_for();
  auto results = status.ok() ? AwaitWriters() : status;
  agents_ = nullptr;
  return results;
}

absl::Status ClusterCut::WaitFor(const std::string& what, absl::Duration time) {
  progress_.set_waiting_for(Printable(what, kErrorBytesMax));
  const absl::Duration end = Now() + time;
  do {
    PARAMO_RETURN_IF_ERROR(
        context_.report(progress_, std::min(end - Now(), kLaggardsPoll)));
    laggards_.Renew(Now());
  } while (Now() < end);
  return absl::OkStatus();
}

absl::Status ClusterCut::HoldConsistentState() {
  const absl::Duration began = Now();
  absl::Duration timeout = kCutTimeout;
  progress_.set_waiting_for("the servers to agree on a cut");
  while (true) {
    held_at_ = absl::InfiniteDuration();
    lag_.reset();
    was_level_ = false;
    absl::Status status = TryHold();
    if (!absl::IsAborted(status)) return status;
    const absl::Duration held = std::min(Now() - held_at_, hold_limit_);
    agents_ = nullptr;
    entry_.EndTurn();
    if (status == CutStateChanged()) {
      subject_.OnStateChanged();
      timeout =
          std::min(absl::Floor(Now() - began, absl::Seconds(1)) + kCutTimeout,
                   kChangingCutTimeout);
    }
    if (Now() - began > timeout) {
      return absl::UnavailableError(
          absl::StrCat("found no consistent cut within ",
                       absl::FormatDuration(timeout), ": ", status.message()));
    }
    progress_.set_error(Printable(status.message(), kErrorBytesMax));
    PARAMO_RETURN_IF_ERROR(Rest(status, held));
  }
}

// Lets pushes run between two holds.
absl::Status ClusterCut::Rest(const absl::Status& why, absl::Duration held) {
  absl::Duration end = Now() + std::max(kRestMin, kRestPerHold * held);
  if (lag_) PARAMO_RETURN_IF_ERROR(AwaitLaggards(*lag_));
  // The backup waits for the rounds of one job, until kStalledAfter at most.
  if (subject_.IsBackup() && was_level_ && why != CutStateChanged() &&
      Now() - first_held_at_ > kGroupPatience) {
    PARAMO_RETURN_IF_ERROR(context_.with_core([this](Core& core) {
      groups_.ReleaseExcept(core.groups(),
                            [](const std::string&) { return false; });
      return absl::OkStatus();
    }));
    end = std::max(end, first_held_at_ + kStalledAfter);
  }
  return WaitFor(absl::StrCat("a consistent cut, because ", why.message()),
                 end - Now());
}

absl::Status ClusterCut::TryHold() {
  PARAMO_RETURN_IF_ERROR(AwaitHandovers());
  PARAMO_RETURN_IF_ERROR(Survey());
  PARAMO_ASSIGN_OR_RETURN(const bool waited, PauseGroups());
  // Their saves may have created tables, and were the first pushes of some.
  if (waited) PARAMO_RETURN_IF_ERROR(Survey());
  PARAMO_RETURN_IF_ERROR(AwaitTurn());
  held_at_ = Now();
  first_held_at_ = std::min(first_held_at_, held_at_);
  PARAMO_ASSIGN_OR_RETURN(const CutLevel level, LevelShards());
  was_level_ = true;
  return context_.with_core([&](Core& core) {
    const auto state = core.published();
    if (!core.IsAt(state->version()) || !Matches(*state)) {
      return CutStateChanged();
    }
    const Groups::Pauses pauses =
        groups_.Request(core.groups(), [&](const std::string& group) {
          return coverage_->CoversGroup(group, core.jobs());
        });
    coverage_->IgnoreLaterJobs(core.jobs());
    return subject_.Accept(core, {.coverage = *coverage_,
                                  .level = level,
                                  .pauses = pauses,
                                  .waited = Now() - first_held_at_});
  });
}

absl::Status ClusterCut::AwaitHandovers() {
  while (true) {
    PARAMO_ASSIGN_OR_RETURN(const bool may_cut, claim_.TryBeginCut());
    if (may_cut) return absl::OkStatus();
    PARAMO_RETURN_IF_ERROR(
        WaitFor("shards to change their primaries", kHandoversPoll));
  }
}

// Plans the cut by the current state, and finds out what it involves.
absl::Status ClusterCut::Survey() {
  PARAMO_RETURN_IF_ERROR(context_.with_core([this](Core& core) {
    state_ = core.published();
    subject_.Observe(core);
    return absl::OkStatus();
  }));
  request_ = std::make_unique<v1::CutRequest>();
  request_->set_state_version(state_->version());
  PARAMO_RETURN_IF_ERROR(subject_.Plan(*state_, *request_));
  WritesByJob writes;
  auto agents = Agents::Connect(*state_, context_.tls, &writes);
  if (!agents.ok()) leveler_.ExcuseDelay();
  PARAMO_ASSIGN_OR_RETURN(agents_, std::move(agents));
  std::set<TableId> tables;
  for (const auto& [id, changes] : request_->plan().tables()) tables.insert(id);
  coverage_.emplace(context_.caller, *state_, std::move(tables),
                    std::move(writes),
                    std::bind_front(&CutSubject::WantsJob, &subject_));
  return absl::OkStatus();
}

bool ClusterCut::Matches(const v1::ClusterState& state) const {
  return coverage_->Matches(state, request_->skips_dropped_tables()
                                       ? Coverage::Drops::kIgnore
                                       : Coverage::Drops::kCount);
}

// Waits for workers that hold parameters to write them to their tables. Returns
// whether it had to.
absl::StatusOr<bool> ClusterCut::PauseGroups() {
  const auto early = subject_.IsBackup() ? GroupPauses::Early::kRelease
                                         : GroupPauses::Early::kStay;
  for (bool waited = false;; waited = true) {
    std::string running;
    PARAMO_RETURN_IF_ERROR(context_.with_core([&](Core& core) {
      const auto covered = [&](const std::string& group) {
        return coverage_->CoversGroup(group, core.jobs());
      };
      running = groups_.Advance(core.groups(), covered, early, Now());
      return absl::OkStatus();
    }));
    if (running.empty()) return waited;
    PARAMO_RETURN_IF_ERROR(WaitFor(
        absl::StrCat("the workers of ", running, " to end a step and save"),
        kGroupsPoll));
  }
}

// If this coordinator no longer leads, its request is gone anyway.
void ClusterCut::ResumeGroups() const {
  const auto resume = [this](Core& core) {
    groups_.End(core.groups());
    return absl::OkStatus();
  };
  context_.with_core(resume).IgnoreError();
}

absl::Status ClusterCut::AwaitTurn() {
  const absl::Duration began = Now();
  const Attempts::Turn turn = {context_.description, coverage_->tables()};
  for (std::string other; !(other = entry_.TryTakeTurn(turn)).empty();) {
    PARAMO_RETURN_IF_ERROR(WaitFor("the cut of " + other, kTurnPoll));
  }
  leveler_.Postpone(Now() - began);
  return absl::OkStatus();
}

// Returns whether all shards serve the state and have applied their records.
absl::StatusOr<bool> ClusterCut::CheckSettled(
    const std::vector<v1::HoldReply>& reports) const {
  bool settled = true;
  for (const v1::HoldReply& report : reports) {
    settled &= report.state_version() >= state_->version();
    for (const auto& [id, job] : report.jobs()) {
      if (job.involved() && !coverage_->held_jobs().contains(id)) {
        return absl::AbortedError("another job has begun to train the tables");
      }
    }
  }
  return settled;
}

// Holds the shards and lets those that lag catch up.
absl::StatusOr<CutLevel> ClusterCut::LevelShards() {
  v1::HoldRequest request;
  const std::set<uint32_t>& jobs = coverage_->held_jobs();
  request.mutable_scope()->mutable_jobs()->Add(jobs.begin(), jobs.end());
  leveler_.BeginHold(jobs);
  CutLevel level;
  bool is_current = false;  // `level` describes the last reports, which settled
  do {
    *request.mutable_plan() = request_->plan();
    request.clear_colours();
    request.mutable_colours()->insert(level.colours.begin(),
                                      level.colours.end());
    request.clear_rounds();
    request.mutable_rounds()->insert(level.rounds.begin(), level.rounds.end());
    request.set_omit_idle_sessions(true);
    request.mutable_wanted_sessions()->Assign(wanted_sessions_.begin(),
                                              wanted_sessions_.end());
    auto reports = agents_->Hold(request);
    if (!reports.ok()) leveler_.ExcuseDelay();
    PARAMO_RETURN_IF_ERROR(reports.status());
    request.mutable_scope()->set_continues(true);
    PARAMO_ASSIGN_OR_RETURN(const bool settled, CheckSettled(*reports));
    subject_.Revise(*reports, *request_->mutable_plan());
    is_current = false;
    if (WantMoreSessions(*reports)) continue;
    level = leveler_.Assess(*reports, Now(), settled);
    if (settled && level.consistent()) return level;
    is_current = settled;
    PARAMO_RETURN_IF_ERROR(WaitFor(
        absl::StrCat("a consistent cut, because ", DescribeLag(level, *state_)),
        std::min(Now() - held_at_, kHoldMax) / 8));
  } while (Now() - held_at_ < hold_limit_);
  const CutLevel awaited =
      subject_.IsBackup() ? laggards_.WithoutAbandoned(level) : level;
  if (is_current && awaited.consistent()) return level;
  if (!awaited.consistent()) lag_ = awaited;
  if (!lag_ || laggards_.waits() >= kLaggardWaitsBeforeDoubling) {
    hold_limit_ = std::min(2 * hold_limit_, kHoldMax);
  }
  return absl::AbortedError(DescribeLag(awaited, *state_));
}

// Lets everybody else run until the laggards have caught up or timed out. A
// failure of a server only ends the wait, because the next hold reports it.
absl::Status ClusterCut::AwaitLaggards(const CutLevel& lag) {
  progress_.set_waiting_for(
      Printable(absl::StrCat("a consistent cut, because ",
                             DescribeLag(lag, *state_), ", while others run"),
                kErrorBytesMax));
  const absl::Duration began = Now();
  bool is_usable = laggards_.Begin(state_, lag, wanted_sessions_, began).ok();
  while (is_usable) {
    const absl::StatusOr<bool> is_over = laggards_.Poll(Now());
    if (!is_over.ok()) break;
    if (*is_over) return absl::OkStatus();
    PARAMO_RETURN_IF_ERROR(context_.with_core([&](Core& core) {
      is_usable = laggards_.HasPrimariesOf(*core.published());
      if (subject_.IsBackup() && Now() - began > kGroupPatience) {
        // A held worker could not take the step that precedes another pause.
        groups_.ReleaseExcept(core.groups(), [this](const std::string& job) {
          return laggards_.Involves(job);
        });
      }
      return absl::OkStatus();
    }));
    PARAMO_RETURN_IF_ERROR(context_.report(progress_, kLaggardsPoll));
  }
  laggards_.Release();
  leveler_.ExcuseDelay();
  return absl::OkStatus();
}

// A session that is active on one shard may be idle on others, whose sequence
// numbers count too. Returns whether the reports may lack such numbers.
bool ClusterCut::WantMoreSessions(const std::vector<v1::HoldReply>& reports) {
  if (std::ranges::none_of(reports, &v1::HoldReply::omitted_sessions)) {
    return false;
  }
  const size_t before = wanted_sessions_.size();
  for (const v1::HoldReply& report : reports) {
    for (const auto& [id, session] : report.sessions()) {
      if (session.involved()) wanted_sessions_.insert(id);
    }
  }
  return wanted_sessions_.size() > before;
}

absl::Status ClusterCut::Cut() {
  FaultPoint("coordinator.snapshot.held");
  PARAMO_ASSIGN_OR_RETURN(const auto cuts, agents_->Cut(*request_));
  progress_.set_pause_seconds(absl::ToDoubleSeconds(Now() - held_at_));
  entry_.EndTurn();
  // The servers also cut in a later state.
  PARAMO_RETURN_IF_ERROR(context_.with_core([this](Core& core) {
    return Matches(*core.published()) ? absl::OkStatus() : CutStateChanged();
  }));
  FaultPoint("coordinator.snapshot.cut");
  subject_.OnCut(cuts);
  return absl::OkStatus();
}

absl::StatusOr<std::vector<v1::PollReply>> ClusterCut::AwaitWriters() {
  progress_.set_phase(v1::SnapshotProgress::WRITING);
  const uint64_t earlier_bytes = progress_.bytes_written();
  while (true) {
    PARAMO_RETURN_IF_ERROR(context_.report(progress_, absl::ZeroDuration()));
    PARAMO_ASSIGN_OR_RETURN(auto results, agents_->Poll());
    uint64_t rows = 0;
    uint64_t bytes = earlier_bytes;
    bool done = true;
    for (const v1::PollReply& result : results) {
      rows += result.rows_done();
      bytes += result.bytes_written();
      done &= result.done();
    }
    if (rows != progress_.rows_done() || bytes != progress_.bytes_written()) {
      claim_.NoteProgress();
    }
    progress_.set_rows_done(rows);
    progress_.set_bytes_written(bytes);
    if (done) return results;
  }
}

}  // namespace paramo
