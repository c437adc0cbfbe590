// A job's life: phases, ticks, the store. Members are in job_members.cc, what
// it shows in job_report.cc.
#include "server/coordinator/jobs/job.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/v1/control.pb.h"
#include "paramo/v1/stored.pb.h"
#include "server/coordinator/jobs/definition.h"
#include "server/coordinator/jobs/job_spec.h"
#include "server/coordinator/server_contact.h"

namespace paramo {
namespace {

// How many leases a resuming job waits for its remaining workers.
constexpr int kResumeLeases = 10;

// How long servers can still read the final members of a job that is over.
constexpr absl::Duration kRetireAfter = absl::Minutes(1);

}  // namespace

Job::Worker::Worker() : progress(std::make_unique<v1::WorkerProgress>()) {}
Job::Worker::~Worker() = default;

Job::Job(uint32_t id, const v1::JobSpec& normalised_spec, Changes& changes)
    : id_(id),
      spec_(std::make_unique<v1::JobSpec>(normalised_spec)),
      changes_(changes),
      stored_(std::make_unique<v1::StoredJob>()),
      data_(PlanOf(normalised_spec)) {}

Job::~Job() = default;

bool Job::over() const { return stored_->phase() >= v1::JOB_PHASE_DONE; }

absl::Duration Job::Lease() const {
  return absl::Milliseconds(spec_->lease_ms());
}

void Job::Index(const Worker& worker) {
  if (worker.left) return live_.Remove(worker.rank);
  live_.Set(worker.rank, std::max(worker.first_clock, worker.ended_clock));
}

std::vector<const Job::Worker*> Job::Active() const {
  std::vector<const Worker*> active;
  for (const auto& [rank, worker] : workers_) {
    if (!worker->left && !worker->undecided()) active.push_back(worker.get());
  }
  return active;
}

bool Job::IsFinishing() const {
  return !over() && stored_->left_cleanly() && data_.AllFinished();
}

// After its last step, paramo-worker evaluates and stores the model, which a
// signal interrupts. A new job would train the same data again.
bool Job::AwaitsEnding() const {
  return stored_->keeps_progress() &&
         !SplitDefinition(spec_->definition()).fingerprint.empty();
}

bool Job::IsSuspended() const {
  return stored_->phase() == v1::JOB_PHASE_STOPPED &&
         stored_->keeps_progress() && !HasLiveMembers() && !undecided_ &&
         !data_.AllFinished();
}

bool Job::IsAbandoned() const {
  return stored_->phase() == v1::JOB_PHASE_WAITING && !stored_->resuming() &&
         stored_->start_clock() == 0 && stored_->early_ranks().empty() &&
         !workers_.empty() && !HasLiveMembers();
}

WorkerClock Job::NextClock() const {
  WorkerClock clock = std::max<WorkerClock>(
      {stored_->start_clock(), stored_->left_clock(), open_round_});
  for (const auto& [rank, worker] : workers_) {
    if (!HasRounds()) {
      clock = std::max<WorkerClock>(clock, worker->progress->clock());
    } else if (worker->left_clock < kUndecidedRound) {
      clock = std::max(clock, worker->left_clock);
    }
  }
  return clock;
}

void Job::ContinueAt(WorkerClock clock) {
  stored_->set_start_clock(clock);
  stored_->set_resuming(clock > 0);
}

uint32_t Job::first_job() const {
  return stored_->first_job() != 0 ? stored_->first_job() : id_;
}

void Job::set_first_job(uint32_t id) { stored_->set_first_job(id); }

void Job::SetData(const v1::JobSpec& spec) {
  *spec_ = spec;
  data_ = DataShards(PlanOf(spec));
  StoreAll();
}

void Job::SetLease(uint32_t lease_ms) {
  spec_->set_lease_ms(lease_ms);
  spec_->clear_lease_is_default();
  StoreAll();
}

// ---- Phases -----------------------------------------------------------------

void Job::Settle(absl::Duration now) {
  const std::set<WorkerId>& live = Live();
  if (stored_->phase() == v1::JOB_PHASE_WAITING &&
      HasGathered(live.size(), now)) {
    stored_->clear_early_ranks();
    gathering_since_ = absl::InfiniteDuration();
    SetPhase(v1::JOB_PHASE_RUNNING);
  }
  if (stored_->phase() == v1::JOB_PHASE_RUNNING && live.empty() &&
      !undecided_ &&
      (stored_->left_cleanly() || (data_.AllFinished() && !AwaitsEnding()))) {
    SetPhase(v1::JOB_PHASE_DONE);
  }
  bool everybody_joined = stored_->phase() != v1::JOB_PHASE_WAITING;
  if (barriers_.Settle(live, everybody_joined, now, answers_)) StoreBarriers();
}

bool Job::HasGathered(size_t live, absl::Duration now) {
  const size_t joined = live + stored_->early_ranks().size();
  gathering_since_ =
      joined == 0 ? absl::InfiniteDuration() : std::min(gathering_since_, now);
  const absl::Duration since = std::max(gathering_since_, excused_until_);
  return joined >= spec_->workers() ||
         (stored_->resuming() && now - since >= kResumeLeases * Lease());
}

void Job::SetPhase(int phase) {
  stored_->set_phase(static_cast<v1::JobPhase>(phase));
  StoreState();
  changes_.MarkStateChanged();
  LogInfo("job %s is %s", spec_->name(),
          v1::JobPhase_Name(static_cast<v1::JobPhase>(phase)));
}

absl::Status Job::Stop(absl::Duration now) {
  if (stored_->phase() == v1::JOB_PHASE_STOPPED) return absl::OkStatus();
  if (over()) {
    return absl::FailedPreconditionError(
        absl::StrCat("job ", spec_->name(), " is over already"));
  }
  SetPhase(v1::JOB_PHASE_STOPPED);
  Settle(now);
  return absl::OkStatus();
}

void Job::Tick(absl::Duration now) {
  if (over() && !HasLiveMembers()) {
    over_since_ = std::min(over_since_, now);
    retired_ = !undecided_ && now - over_since_ >= kRetireAfter;
    return;
  }
  if (holdups_.IsDue(now)) WatchHoldups(now);
  data_.Confirm(open_round_);
  // Members that close rounds are alive, even if only the servers hear them.
  if (std::exchange(ticked_round_, open_round_) < open_round_ && all_silent_) {
    ExcuseSilence(now + kWorkerReconnectTime);
  }
  for (const auto& [rank, worker] : workers_) {
    const absl::Duration since = std::max(worker->last_heard, excused_until_);
    if (worker->left || now - since <= Lease()) continue;
    if (IsFaultPointHeld("coordinator.lease.expiry")) continue;
    stored_->set_deaths(stored_->deaths() + 1);
    stored_->set_left_cleanly(false);
    LogWarning("job %s: rank %d (%s, pid %d) is dead: silent for %s",
               spec_->name(), rank, worker->host, worker->pid,
               absl::FormatDuration(now - worker->last_heard));
    Part(*worker, "dead", FirstRoundWithout(*worker));
  }
  const std::vector<const Worker*> active = Active();
  all_silent_ =
      !active.empty() &&
      std::all_of(active.begin(), active.end(), [&](const Worker* worker) {
        return now - worker->last_heard > Lease() / 2;
      });
  Settle(now);
}

std::vector<Barriers::Answer> Job::TakeAnswers() {
  return std::exchange(answers_, {});
}

// ---- The store --------------------------------------------------------------

std::string Job::Key(absl::string_view part) const {
  return absl::StrCat("jobs/", id_, "/", part);
}

void Job::StoreAll() {
  changes_.Put(Key("spec"), spec_->SerializeAsString());
  StoreState();
  StoreData();
}

void Job::Erase() {
  for (const char* part : {"spec", "state", "data"}) changes_.Delete(Key(part));
  for (const auto& [rank, worker] : workers_) {
    changes_.Delete(Key(absl::StrCat("worker/", rank)));
  }
  for (const auto& [session, gone] : gone_) {
    changes_.Delete(Key(absl::StrCat("gone/", session)));
  }
  changes_.MarkStateChanged();
}

void Job::StoreState() {
  changes_.Put(Key("state"), stored_->SerializeAsString());
}

void Job::StoreChangedData() {
  if (!std::exchange(data_changed_, false)) return;
  changes_.Put(Key("data"), data_.Serialise());
}

void Job::StoreBarriers() {
  stored_->clear_passed_barriers();
  stored_->clear_barrier_counts();
  for (const Barriers::Passed& passed : barriers_.passed()) {
    stored_->add_passed_barriers(passed.name);
    stored_->add_barrier_counts(passed.count);
  }
  StoreState();
}

void Job::StoreWorker(const Worker& worker) {
  Index(worker);
  v1::StoredWorker stored;
  stored.mutable_member()->set_worker(worker.rank);
  stored.mutable_member()->set_session(worker.session);
  stored.mutable_member()->set_session_epoch(worker.session_epoch);
  stored.mutable_member()->set_first_clock(worker.first_clock);
  stored.mutable_member()->set_left(worker.left);
  stored.mutable_member()->set_left_clock(worker.left_clock);
  stored.set_host(worker.host);
  stored.set_pid(worker.pid);
  stored.set_request_id(worker.request_id);
  stored.set_build(worker.build);
  stored.set_left_because(worker.left_because);
  *stored.mutable_progress() = *worker.progress;
  changes_.Put(Key(absl::StrCat("worker/", worker.rank)),
               stored.SerializeAsString());
  changes_.MarkStateChanged();
}

void Job::StoreGone(SessionId session) {
  const Gone& gone = gone_.at(session);
  v1::Member member;
  member.set_worker(gone.rank);
  member.set_session(session);
  member.set_session_epoch(gone.session_epoch);
  member.set_first_clock(gone.first_clock);
  member.set_left(true);
  member.set_left_clock(gone.left_clock);
  changes_.Put(Key(absl::StrCat("gone/", session)), member.SerializeAsString());
  changes_.MarkStateChanged();
}

absl::Status Job::LoadGone(absl::string_view value) {
  v1::Member member;
  if (!member.ParseFromArray(value.data(), static_cast<int>(value.size())) ||
      member.worker() >= spec_->workers()) {
    return absl::DataLossError("unreadable entry of a member that is gone");
  }
  gone_[member.session()] = {member.worker(), member.session_epoch(),
                             member.first_clock(), member.left_clock()};
  if (member.left_clock() == kUndecidedRound) MarkUndecided();
  return absl::OkStatus();
}

absl::Status Job::LoadState(absl::string_view value) {
  if (!stored_->ParseFromArray(value.data(), static_cast<int>(value.size()))) {
    return absl::DataLossError("unreadable job entry");
  }
  for (int i = 0; i < stored_->passed_barriers_size(); ++i) {
    barriers_.LoadPassed(
        {stored_->passed_barriers(i),
         i < stored_->barrier_counts_size() ? stored_->barrier_counts(i) : 1});
  }
  return absl::OkStatus();
}

absl::Status Job::LoadWorker(absl::string_view value) {
  v1::StoredWorker stored;
  if (!stored.ParseFromArray(value.data(), static_cast<int>(value.size())) ||
      stored.member().worker() >= spec_->workers()) {
    return absl::DataLossError("unreadable worker entry");
  }
  auto worker = std::make_unique<Worker>();
  worker->rank = stored.member().worker();
  worker->session = stored.member().session();
  worker->session_epoch = stored.member().session_epoch();
  worker->first_clock = stored.member().first_clock();
  worker->left = stored.member().left();
  worker->left_clock = stored.member().left_clock();
  worker->host = stored.host();
  worker->pid = stored.pid();
  worker->request_id = stored.request_id();
  worker->build = stored.build();
  worker->left_because = stored.left_because();
  *worker->progress = stored.progress();
  if (worker->undecided()) MarkUndecided();
  Index(*worker);
  workers_[worker->rank] = std::move(worker);
  return absl::OkStatus();
}

void Job::Resume(absl::Duration now) {
  for (const auto& [rank, worker] : workers_) {
    worker->last_heard = now;
    worker->unconfirmed = true;
  }
  heard_clock_ = false;
  Settle(now);
}

}  // namespace paramo
