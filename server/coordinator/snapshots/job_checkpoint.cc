#include "server/coordinator/snapshots/job_checkpoint.h"

#include <algorithm>

#include "common/base/check.h"
#include "common/base/status.h"
#include "paramo/v1/snapshot.pb.h"
#include "server/coordinator/jobs/job_spec.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

constexpr WorkerClock kClockMax = WorkerClock{1} << 62;

bool FitsPlan(const v1::StoredDataShards& data, const DataPlan& plan) {
  const auto exists = [&plan](const v1::DataPosition& position) {
    return position.data_shard() < plan.Shards() &&
           position.batches_done() <= plan.BatchesOf(position.data_shard());
  };
  for (int owner = 0; owner < data.next_size(); ++owner) {
    if (static_cast<int>(data.next(owner) % data.next_size()) != owner) {
      return false;
    }
  }
  return data.leases().empty() && data.finished() <= plan.Shards() &&
         std::all_of(data.returned().begin(), data.returned().end(), exists) &&
         DataShards(plan).Load(data.SerializeAsString()).ok();
}

absl::StatusOr<v1::JobCheckpoint> Parse(const v1::ManifestJob& saved) {
  v1::JobCheckpoint job;
  if (!job.ParseFromString(saved.state())) {
    return absl::InvalidArgumentError("the saved job is unreadable");
  }
  job.mutable_spec()->set_name(saved.name());
  PARAMO_RETURN_IF_ERROR(NormaliseJobSpec(job.mutable_spec()));
  PARAMO_RETURN_IF_ERROR(ValidateRange("clock", saved.clock(), 0, kClockMax));
  if (FitsPlan(job.data(), PlanOf(job.spec()))) return job;
  return absl::InvalidArgumentError("the saved data position of job " +
                                    saved.name() + " does not fit its spec");
}

}  // namespace

// The position is the one that the job would have if all its workers died now.
v1::ManifestJob CheckpointJob(const Job& job, WorkerClock clock) {
  clock = std::max(clock, job.stored().start_clock());
  DataShards data = job.data();
  for (const WorkerId worker : job.data().holders()) {
    data.Return(worker);
    data.Rewind(worker, clock);
  }
  v1::JobCheckpoint state;
  *state.mutable_spec() = job.spec();
  PARAMO_CHECK(state.mutable_data()->ParseFromString(data.Serialise()));
  state.mutable_data()->clear_clock();
  state.mutable_data()->set_batches_repeated(job.data().batches_repeated());

  v1::ManifestJob saved;
  saved.set_name(job.spec().name());
  saved.set_clock(clock);
  saved.set_state(state.SerializeAsString());
  return saved;
}

bool HasUnappliedSteps(const Job& job, WorkerClock clock) {
  return HasData(job.spec()) && job.HasLiveMembers() &&
         job.stored().left_clock() >
             std::max(clock, job.stored().start_clock());
}

absl::Status ValidateCheckpoint(const v1::ManifestJob& saved) {
  return Parse(saved).status();
}

absl::Status RestoreJob(const v1::ManifestJob& saved, Jobs& jobs) {
  PARAMO_ASSIGN_OR_RETURN(const v1::JobCheckpoint state, Parse(saved));
  v1::CreateJobReply created;
  PARAMO_RETURN_IF_ERROR(jobs.Create(state.spec(), &created));
  PARAMO_ASSIGN_OR_RETURN(Job * job, jobs.Find(created.job()));
  v1::StoredJob stored;
  stored.set_start_clock(saved.clock());
  stored.set_resuming(saved.clock() > 0);
  PARAMO_RETURN_IF_ERROR(job->LoadState(stored.SerializeAsString()));
  PARAMO_RETURN_IF_ERROR(job->LoadData(state.data().SerializeAsString()));
  job->StoreAll();
  return absl::OkStatus();
}

}  // namespace paramo
