// One job: its members, phases, data shards and barriers. A pure state
// machine: requests and time in, answers and changes out; no threads, clock or
// disk. Time is the coordinator's waking time (awake_time.h).
//
//   WAITING -> RUNNING  all `workers` ranks have joined
//   RUNNING -> DONE     no member is left, and the last one left without an
//                       error or all data is read
//   RUNNING -> WAITING  plain bsp only: a worker joins after all were lost; the
//                       job waits up to 10 leases for the other ranks
//   either  -> STOPPED  Stop
//
// A job that has lost all its workers stays RUNNING for the servers, so that
// they close the rounds that are complete. Reports show it as WAITING. That
// includes a job whose workers have failed, because new workers can continue
// it; its report then has their `error`.
#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "absl/time/time.h"
#include "common/base/clocks.h"
#include "common/base/ids.h"
#include "common/health/holdup_watch.h"
#include "server/coordinator/changes.h"
#include "server/coordinator/jobs/barrier.h"
#include "server/coordinator/jobs/data_shards.h"
#include "server/coordinator/jobs/live_ranks.h"

namespace paramo {
namespace v1 {
class BarrierRequest;
class JobReport;
class JobSpec;
class JobState;
class JoinJobReply;
class JoinJobRequest;
class LeaseDataReply;
class LeaseDataRequest;
class LeaveJobRequest;
class StoredJob;
class WorkerHeartbeatReply;
class WorkerHeartbeatRequest;
class WorkerProgress;
class WorkerReport;
}  // namespace v1

// Invariants: (1) at most spec.workers members are live, with distinct ranks
// below spec.workers; (2) a member that left never comes back: its rank does,
// with a new session; (3) a job that is over stays over; (4) the first round
// with or without a member is decided once, and once decided never changes.
//
// Coming and going in a job with rounds (docs/adr/0002):
//
//   Join, Leave, Tick  the round is undecided: shards that hear of it close no
//                      round, and take no more pushes of who is gone
//   Ask(version)       which state tells them so
//   Decide             every server has it, and has told how far it was: the
//                      highest open round of all is the answer
class Job {
 public:
  Job(uint32_t id, const v1::JobSpec& normalised_spec, Changes& changes);
  ~Job();

  // ---- After a restart ------------------------------------------------------
  absl::Status LoadState(absl::string_view value);
  absl::Status LoadWorker(absl::string_view value);
  absl::Status LoadGone(absl::string_view value);
  absl::Status LoadData(absl::string_view value) { return data_.Load(value); }
  // Members get a whole lease from `now` on.
  void Resume(absl::Duration now);
  // Writes what a new job consists of.
  void StoreAll();
  // Takes everything of the job out of the store.
  void Erase();
  // Ends a step. The data entry holds all workers' leases, so it is written
  // once for all requests.
  void StoreChangedData();

  // ---- Requests -------------------------------------------------------------

  // Gives a job without data the data of `spec`, which is otherwise equal.
  void SetData(const v1::JobSpec& spec);
  // Replaces the default lease with one that a worker has stated.
  void SetLease(uint32_t lease_ms);

  // A request that a live member has sent before gets that membership again.
  // Errors: FAILED_PRECONDITION  the job is over, has all its workers, or has a
  //                              live member of another release
  absl::Status Join(const v1::JoinJobRequest& request, IdCounter& sessions,
                    absl::Duration now, v1::JoinJobReply* reply);
  // Leaving twice is OK.
  // Errors: NOT_FOUND            never was a member
  //         FAILED_PRECONDITION  it has left, and steps below request.clock may
  //                              have been discarded
  absl::Status Leave(const v1::LeaveJobRequest& request, absl::Duration now);
  // Errors: NOT_FOUND  no longer a member
  absl::Status Heartbeat(const v1::WorkerHeartbeatRequest& request,
                         absl::Duration now, v1::WorkerHeartbeatReply* reply);
  // Does nothing unless the worker is a member.
  void RenewLease(WorkerId rank, SessionId session, absl::Duration now);
  absl::Status LeaseData(const v1::LeaseDataRequest& request,
                         absl::Duration now, v1::LeaseDataReply* reply);
  // `done` gets its status through TakeAnswers, when the barrier opens.
  void Arrive(const v1::BarrierRequest& request, absl::Duration deadline,
              absl::Duration now, Barriers::Done done);
  // Errors: FAILED_PRECONDITION  the job is over otherwise
  absl::Status Stop(absl::Duration now);

  // The highest round that is open on some server; the ones below are closed
  // there. To be told before Join, Leave, Tick and Decide.
  void NoteOpenRound(WorkerClock round) {
    open_round_ = std::max(open_round_, round);
  }

  // Whether somebody's first round with or without it is not decided yet.
  bool undecided() const { return undecided_; }
  // The state that says so has been published, as `version`.
  void Ask(uint64_t version) {
    if (undecided_ && asked_version_ == 0) asked_version_ = version;
  }
  // What every server must have applied before Decide; 0 = not asked yet.
  uint64_t asked_version() const { return asked_version_; }
  // Nothing happens while the clocks of the members are not known, or while
  // all remaining members are silent.
  void Decide();
  // The first step of a live member; nothing while it is undecided.
  std::optional<WorkerClock> FirstClockOf(WorkerId rank,
                                          SessionId session) const;

  // The silence of members counts only from `until` on, because the coordinator
  // is the one that cannot be reached.
  void ExcuseSilence(absl::Duration until) {
    excused_until_ = std::max(excused_until_, until);
  }

  // Forgets the earlier holders of ranks whose departure is decided in
  // `applied`, a state that every shard has applied.
  enum class Keep { kNone, kLatestOfEachRank };
  void ForgetFormerMembers(const v1::JobState& applied, Keep keep);

  // Finds the dead, the deserted and the late.
  void Tick(absl::Duration now);

  // The coordinator stops: whoever waits is told to ask again.
  void Close() {
    barriers_.Close(absl::UnavailableError("the coordinator stops"), answers_);
  }

  // Barrier answers that have become due.
  std::vector<Barriers::Answer> TakeAnswers();

  // ---- Reading --------------------------------------------------------------

  uint32_t id() const { return id_; }
  const v1::JobSpec& spec() const { return *spec_; }
  const v1::StoredJob& stored() const { return *stored_; }
  const DataShards& data() const { return data_; }
  bool over() const;
  bool HasLiveMembers() const { return !Live().empty(); }
  // It was stopped before its end, and the next job of its name continues it.
  bool IsSuspended() const;
  // All data is read and the workers have begun to leave.
  bool IsFinishing() const;
  // Its workers left before it ever ran, so it has no progress to lose.
  bool IsAbandoned() const;
  // The first step that no member has ended, once all members are gone.
  WorkerClock NextClock() const;
  // Makes a new job continue another one's steps.
  void ContinueAt(WorkerClock clock);
  // The id of the job with which its run began, which may be this job.
  uint32_t first_job() const;
  void set_first_job(uint32_t id);
  // It has been over for so long that the cluster state omits it.
  bool retired() const { return retired_; }
  size_t member_count() const { return workers_.size() + gone_.size(); }
  void FillState(v1::JobState* state) const;
  void FillReport(absl::Duration now, v1::JobReport* report) const;

 private:
  // The newest holder of a rank.
  struct Worker {
    Worker();
    ~Worker();
    WorkerId rank = 0;
    SessionId session = 0;
    uint32_t session_epoch = 1;
    WorkerClock first_clock = 0;
    bool left = false;
    WorkerClock left_clock = 0;  // first round without it, once it left
    bool undecided() const {
      return left ? left_clock == kUndecidedRound
                  : first_clock == kUndecidedRound;
    }
    std::string host;
    int64_t pid = 0;
    uint64_t request_id = 0;
    std::string build;
    std::string left_because;
    std::unique_ptr<v1::WorkerProgress> progress;  // never null
    absl::Duration last_heard;
    bool unconfirmed = false;     // not heard since Resume; not stored
    WorkerClock ended_clock = 0;  // by heartbeat; not stored
    // By heartbeat; not stored. It is ready once it holds, or never will.
    uint64_t next_step = 0;
    bool is_ready_to_stop = false;
    WorkerClock awaited_clock = 0;
  };

  // An earlier holder of a rank. A shard that was away may still have to take
  // it out of its rounds.
  struct Gone {
    WorkerId rank = 0;
    uint32_t session_epoch = 1;
    WorkerClock first_clock = 0;
    WorkerClock left_clock = 0;
  };

  // The live member that calls, heard of just now; NOT_FOUND otherwise.
  absl::StatusOr<Worker*> Hear(WorkerId rank, SessionId session,
                               absl::Duration now);
  absl::Status CheckMayJoin(const std::string& build) const;
  void AgreeOnStop(v1::WorkerHeartbeatReply* reply);
  void FillJoinReply(const Worker& worker, v1::JoinJobReply* reply) const;
  bool HasRounds() const;
  bool ClocksAreOld() const;
  WorkerClock FirstClock() const;
  WorkerClock FirstRoundWithout(const Worker& worker) const;
  void MarkUndecided();
  // The live members whose first round is decided.
  std::vector<const Worker*> Active() const;
  void PrepareToResume();
  bool AwaitsEnding() const;
  bool HasGathered(size_t live, absl::Duration now);
  // For messages: `ranks`, or the workers that have yet to join.
  std::string NameAwaited(const RankSample& ranks) const;
  void Part(Worker& worker, const std::string& because,
            WorkerClock first_without);
  void NoteFailure(const Worker& worker, const std::string& error,
                   absl::Duration now);
  void NoteFinish(const Worker& worker);
  void AddToTotals(const v1::WorkerProgress& progress);
  void TakeMetric(const v1::WorkerProgress& progress);
  void WatchHoldups(absl::Duration now);
  void FillWorker(const Worker& worker, absl::Duration now,
                  v1::WorkerReport* report) const;
  const std::set<WorkerId>& Live() const { return live_.ranks(); }
  void Index(const Worker& worker);  // after any change to it
  // Follows the picture above as far as it goes now.
  void Settle(absl::Duration now);
  void SetPhase(int phase);
  absl::Duration Lease() const;
  std::string Key(absl::string_view part) const;
  void StoreState();
  void StoreWorker(const Worker& worker);
  void StoreGone(SessionId session);
  void StoreData() { data_changed_ = true; }
  void StoreBarriers();

  const uint32_t id_;
  const std::unique_ptr<v1::JobSpec> spec_;
  Changes& changes_;
  std::unique_ptr<v1::StoredJob> stored_;  // phase, totals, newest metric
  std::map<WorkerId, std::unique_ptr<Worker>> workers_;
  std::map<SessionId, Gone> gone_;
  LiveRanks live_;
  health::HoldupWatch holdups_;
  DataShards data_;
  bool data_changed_ = false;  // in this step
  Barriers barriers_;
  std::vector<Barriers::Answer> answers_;
  WorkerClock open_round_ = 0;
  WorkerClock ticked_round_ = 0;  // open_round_ at the last Tick
  absl::Duration excused_until_ = -absl::InfiniteDuration();
  // Of the last failure of a worker; not stored.
  absl::Duration failed_at_ = -absl::InfiniteDuration();
  uint64_t failed_step_ = 0;
  bool undecided_ = false;
  uint64_t asked_version_ = 0;
  bool heard_clock_ = true;  // since the restart
  bool all_silent_ = false;  // every active member, for over half a lease
  bool retired_ = false;
  std::optional<uint64_t> stop_step_;  // not stored; see AgreeOnStop
  // Infinite while the condition does not hold.
  absl::Duration gathering_since_ = absl::InfiniteDuration();
  absl::Duration over_since_ = absl::InfiniteDuration();
};

}  // namespace paramo
