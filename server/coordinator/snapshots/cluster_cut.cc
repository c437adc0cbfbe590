#include "server/coordinator/snapshots/cluster_cut.h"

#include <algorithm>
#include <future>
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
// A hold that times out is doubled, until it outlasts the slowest push.
constexpr absl::Duration kHoldFirst = absl::Milliseconds(100);
constexpr absl::Duration kHoldMax = absl::Seconds(3);
static_assert(kHoldMax < kStalledAfter,
              "a hold must not make a client seem dead");
// Overloaded servers have more begun pushes than they apply in kHoldMax. Such a
// hold continues while these arrive, for a third of the default push timeout.
constexpr absl::Duration kDrainingHoldMax = absl::Seconds(10);
// Pushes run this many times as long as they were held before the next hold.
constexpr int kRestPerHold = 4;
constexpr absl::Duration kRestMin = absl::Milliseconds(50);
// Shorter than the longest pause of a group, which is 10 s.
constexpr absl::Duration kGroupsTimeout = absl::Seconds(8);
constexpr absl::Duration kGroupsPoll = absl::Milliseconds(5);
constexpr absl::Duration kTurnPoll = absl::Milliseconds(10);
// Writers without progress for this long let other stores' snapshots start.
constexpr absl::Duration kYieldAfter = absl::Seconds(2);

absl::Status StateChanged() {
  return absl::AbortedError("the cluster state changed during the cut");
}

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
                       CutSubject& subject, v1::SnapshotProgress& progress)
    : context_(context),
      id_(id),
      subject_(subject),
      progress_(progress),
      hold_limit_(kHoldFirst) {}

ClusterCut::~ClusterCut() = default;

absl::StatusOr<std::vector<v1::PollReply>> ClusterCut::Run() {
  progress_.set_phase(v1::SnapshotProgress::CUTTING);
  absl::Status status = AwaitTurn();
  if (status.ok()) status = CutWhilePaused();
  auto results = status.ok() ? AwaitWriters() : status;
  agents_ = nullptr;
  entry_.Yield();
  return results;
}

absl::Status ClusterCut::AwaitTurn() {
  while (!entry_.TryTakeTurn()) {
    PARAMO_RETURN_IF_ERROR(context_.report(progress_, kTurnPoll));
  }
  context_.leveler.ExcuseDelay();
  return absl::OkStatus();
}

absl::Status ClusterCut::CutWhilePaused() {
  absl::Status status = PauseGroups();
  if (status.ok()) status = HoldConsistentState();
  if (status.ok()) status = Cut();
  ResumeGroups();
  return status;
}

// Waits for workers that hold parameters to write them to their tables.
absl::Status ClusterCut::PauseGroups() {
  for (const absl::Duration began = Now(); Now() - began < kGroupsTimeout;) {
    bool paused = true;
    PARAMO_RETURN_IF_ERROR(context_.with_core([&](Core& core) {
      core.groups().SetSnapshot(id_);
      for (const auto& group : core.groups().ListPauses()) {
        paused &= group.second.has_value();
      }
      return absl::OkStatus();
    }));
    if (paused) break;
    PARAMO_RETURN_IF_ERROR(context_.report(progress_, kGroupsPoll));
  }
  return absl::OkStatus();
}

// If this coordinator no longer leads, its request is gone anyway.
void ClusterCut::ResumeGroups() const {
  const auto resume = [](Core& core) {
    core.groups().SetSnapshot(0);
    return absl::OkStatus();
  };
  context_.with_core(resume).IgnoreError();
}

absl::Status ClusterCut::HoldConsistentState() {
  const absl::Duration began = Now();
  absl::Duration timeout = kCutTimeout;
  while (true) {
    held_at_ = absl::InfiniteDuration();
    absl::Status status = TryHold(Now() - began);
    if (!absl::IsAborted(status)) return status;
    const absl::Duration held = std::min(Now() - held_at_, hold_limit_);
    agents_ = nullptr;
    if (status == StateChanged()) {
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
    PARAMO_RETURN_IF_ERROR(
        context_.report(progress_, std::max(kRestMin, kRestPerHold * held)));
  }
}

absl::Status ClusterCut::TryHold(absl::Duration waited) {
  PARAMO_RETURN_IF_ERROR(context_.with_core([this](Core& core) {
    state_ = core.published();
    return absl::OkStatus();
  }));
  request_ = std::make_unique<v1::CutRequest>();
  request_->set_state_version(state_->version());
  PARAMO_RETURN_IF_ERROR(subject_.Plan(*state_, *request_));
  auto agents = Agents::Connect(*state_, context_.tls);
  if (!agents.ok()) context_.leveler.ExcuseDelay();
  PARAMO_ASSIGN_OR_RETURN(agents_, std::move(agents));
  held_at_ = Now();
  PARAMO_ASSIGN_OR_RETURN(const CutLevel level, LevelShards());
  return context_.with_core([&](Core& core) {
    if (!core.IsAt(state_->version())) return StateChanged();
    return subject_.Accept(core, level, waited);
  });
}

// Holds the shards and lets those that lag catch up.
absl::StatusOr<CutLevel> ClusterCut::LevelShards() {
  CutLevel level;
  absl::Duration limit = hold_limit_;
  do {
    v1::HoldRequest request;
    *request.mutable_plan() = request_->plan();
    request.mutable_colours()->insert(level.colours.begin(),
                                      level.colours.end());
    request.mutable_rounds()->insert(level.rounds.begin(), level.rounds.end());
    auto reports = agents_->Hold(request);
    if (!reports.ok()) context_.leveler.ExcuseDelay();
    PARAMO_RETURN_IF_ERROR(reports.status());
    bool settled = true;
    for (const v1::HoldReply& report : *reports) {
      if (report.state_version() > state_->version()) return StateChanged();
      settled &= report.state_version() == state_->version();
    }
    subject_.Revise(*reports, *request_->mutable_plan());
    const uint64_t missing = level.missing_sections;
    level = context_.leveler.Assess(*reports, Now());
    if (settled && level.consistent()) return level;
    if (hold_limit_ == kHoldMax && level.missing_sections < missing) {
      limit = std::min(Now() - held_at_ + kHoldMax, kDrainingHoldMax);
      context_.leveler.ExcuseDelay();
    }
    PARAMO_RETURN_IF_ERROR(
        context_.report(progress_, std::min(Now() - held_at_, kHoldMax) / 8));
  } while (Now() - held_at_ < limit);
  // A longer hold does not help if the same push is missing as last time.
  if (level.consistent() || level.colours != last_level_.colours ||
      level.rounds != last_level_.rounds) {
    hold_limit_ = std::min(2 * hold_limit_, kHoldMax);
  }
  last_level_ = level;
  return absl::AbortedError(DescribeLag(level, *state_));
}

absl::Status ClusterCut::Cut() {
  FaultPoint("coordinator.snapshot.held");
  PARAMO_ASSIGN_OR_RETURN(const auto cuts, agents_->Cut(*request_));
  FaultPoint("coordinator.snapshot.cut");
  progress_.set_pause_seconds(absl::ToDoubleSeconds(Now() - held_at_));
  subject_.OnCut(cuts);
  return absl::OkStatus();
}

absl::StatusOr<std::vector<v1::PollReply>> ClusterCut::AwaitWriters() {
  progress_.set_phase(v1::SnapshotProgress::WRITING);
  absl::Duration advanced = Now();
  while (true) {
    PARAMO_RETURN_IF_ERROR(context_.report(progress_, absl::ZeroDuration()));
    PARAMO_ASSIGN_OR_RETURN(auto results, agents_->Poll());
    uint64_t rows = 0;
    uint64_t bytes = 0;
    bool done = true;
    for (const v1::PollReply& result : results) {
      rows += result.rows_done();
      bytes += result.bytes_written();
      done &= result.done();
    }
    if (rows != progress_.rows_done() || bytes != progress_.bytes_written()) {
      advanced = Now();
    }
    if (Now() - advanced > kYieldAfter) entry_.Yield();
    progress_.set_rows_done(rows);
    progress_.set_bytes_written(bytes);
    if (done) return results;
  }
}

}  // namespace paramo
