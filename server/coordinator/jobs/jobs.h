// All jobs of the cluster, by name and by id. A pure state machine.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "absl/time/time.h"
#include "server/coordinator/changes.h"
#include "server/coordinator/jobs/federation_reports.h"
#include "server/coordinator/jobs/job.h"
#include "server/coordinator/jobs/job_spec.h"
#include "server/coordinator/jobs/listings.h"

namespace paramo {
namespace v1 {
class ClusterState;
class CreateJobReply;
class GroupSpec;
class ListJobsReply;
}  // namespace v1

class Jobs {
 public:
  explicit Jobs(Changes& changes,
                absl::Duration default_lease = kBaseWorkerLease);

  // One stored entry; `rest` is its key behind "jobs/". Entries come in order
  // of key only, so specs first, then the others. A part without its spec is
  // deleted.
  absl::Status LoadSpec(absl::string_view rest, absl::string_view value);
  absl::Status LoadPart(absl::string_view rest, absl::string_view value);
  void Resume(absl::Duration now);
  IdCounter& ids() { return ids_; }
  IdCounter& sessions() { return sessions_; }
  FederationReports& federations() { return federations_; }

  // Creates it, or opens one of the same name and spec that is not over. One
  // that is over or abandoned is replaced, and continued if it is suspended.
  // With kJobsMax jobs, the oldest one that is over is forgotten.
  // A spec without a lease adopts that of the job that it opens or continues.
  // A stated lease may shorten a default one, down to kBaseWorkerLease.
  // Errors: INVALID_ARGUMENT    the field and its range
  //         ALREADY_EXISTS      same name, other spec; or stopped with members
  //         UNAVAILABLE         the workers of the previous run are leaving
  //         RESOURCE_EXHAUSTED  kJobsMax jobs, none over
  absl::Status Create(const v1::JobSpec& spec, v1::CreateJobReply* reply);

  // Returns the lease of a new group whose members state none. A group that
  // joins snapshots trains with the job of its name, and that job must fence a
  // silent worker before the group replaces it.
  absl::Duration ChooseLease(const v1::GroupSpec& group) const;

  // Also removes a listing of that name, which holds up nothing.
  // Errors: NOT_FOUND; FAILED_PRECONDITION  it has live members
  absl::Status Delete(absl::string_view name);

  // These take the name for its listing, unless its job has live members.
  // Errors: NOT_FOUND; those of Job::Stop
  absl::Status Describe(absl::string_view name, absl::Duration now,
                        v1::JobReport* report) const;
  absl::Status Stop(absl::string_view name, absl::Duration now);

  Listings& listings() { return listings_; }

  // Forgets every job without writing to the store; after Close.
  void Clear() { jobs_.clear(); }

  // Errors: RESOURCE_EXHAUSTED  kMembersMax
  absl::Status CheckRoomForMember();

  absl::StatusOr<Job*> Find(absl::string_view name) const;  // NOT_FOUND
  absl::StatusOr<Job*> Find(uint32_t id) const;             // NOT_FOUND
  bool HasLiveJob(absl::string_view name) const;

  // A later job gets a higher id. It is 0 without jobs.
  uint32_t newest_id() const {
    return jobs_.empty() ? 0 : jobs_.rbegin()->first;
  }

  // Iterates over (id, job) in order of id.
  auto begin() const { return jobs_.begin(); }
  auto end() const { return jobs_.end(); }

  // `open_round`: the highest round of a job that is open on some server.
  using OpenRoundOf = std::function<WorkerClock(uint32_t job)>;
  void Tick(absl::Duration now, const OpenRoundOf& open_round);
  void ExcuseSilence(absl::Duration until);  // as in Job
  // Precedes every commit.
  void StoreChangedData();
  // The state with every member's round, decided or not, is out.
  void Ask(uint64_t version);
  // Decides what every server has been asked. `applied`: every server has
  // that version, and has told how far its rounds were then.
  void Decide(const OpenRoundOf& open_round,
              const std::function<bool(uint64_t version)>& applied);
  bool undecided() const;
  // Every shard has applied the published state `applied`, so its former
  // members need not be listed any longer.
  void ForgetFormerMembers(const v1::ClusterState& applied);
  void Close();  // as in Job
  std::vector<Barriers::Answer> TakeAnswers();

  void FillState(v1::ClusterState* state) const;  // jobs that have members
  // With the listings, and without the definitions.
  void FillList(absl::Duration now, v1::ListJobsReply* reply) const;
  // As FillList, for the jobs that have live workers or are in `ids`. Replaces
  // `ids` with those that have live workers.
  void FillActive(absl::Duration now, std::set<uint32_t>& ids,
                  v1::ListJobsReply& reply) const;

 private:
  void FillLease(v1::JobSpec& wanted) const;
  // Forgets the oldest job that is over and deserted; false when none is.
  bool ForgetOldest();
  void Forget(Job& job);

  Changes& changes_;
  const absl::Duration default_lease_;
  IdCounter ids_;
  IdCounter sessions_;
  FederationReports federations_;
  std::map<uint32_t, std::unique_ptr<Job>> jobs_;  // ids grow: oldest first
  Listings listings_;
  std::vector<Barriers::Answer> answers_;  // of jobs that were forgotten
  uint64_t forgotten_at_version_ = 0;      // see ForgetFormerMembers
};

}  // namespace paramo
