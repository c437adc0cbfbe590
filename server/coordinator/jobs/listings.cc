#include "server/coordinator/jobs/listings.h"

#include <algorithm>
#include <utility>

#include "common/base/limits.h"
#include "common/base/status.h"
#include "paramo/v1/control.pb.h"
#include "paramo/v1/stored.pb.h"
#include "server/coordinator/jobs/job_spec.h"

namespace paramo {
namespace {

// The ids of stored jobs count from 1, and never get this far.
constexpr uint32_t kListingIdBit = uint32_t{1} << 31;
// Long enough for an operator to see how a run has ended.
constexpr absl::Duration kListedAfterEnd = absl::Minutes(10);

}  // namespace

absl::Status Listings::Heartbeat(v1::WorkerHeartbeatRequest request,
                                 absl::Duration now,
                                 v1::WorkerHeartbeatReply* reply) {
  const v1::Listing& listing = request.listing();
  reply->set_phase(v1::JOB_PHASE_RUNNING);
  if (!listing.has_error()) PARAMO_RETURN_IF_ERROR(Admit(listing, now));
  const auto found = runs_.find(listing.name());
  if (found == runs_.end()) return absl::OkStatus();
  Run& run = found->second;
  const auto seat = run.seats.find(listing.id());
  if (seat == run.seats.end()) return absl::OkStatus();

  request.set_worker(seat->second.rank);
  request.set_session(seat->second.session);
  absl::Status heard = run.job->Heartbeat(request, now, reply);
  if (absl::IsNotFound(heard)) {  // its lease has expired
    if (run.job->stored().phase() == v1::JOB_PHASE_STOPPED) {
      reply->set_phase(v1::JOB_PHASE_STOPPED);
    } else {
      run.seats.erase(seat);
    }
    return absl::OkStatus();
  }
  if (!heard.ok() || !listing.has_error()) return heard;
  v1::LeaveJobRequest leave;
  leave.set_worker(request.worker());
  leave.set_session(request.session());
  leave.set_error(listing.error());
  leave.set_is_failure(listing.is_failure());
  return run.job->Leave(leave, now);
}

// A worker that starts while those of a stopped run leave is listed after them.
absl::Status Listings::Admit(const v1::Listing& listing, absl::Duration now) {
  const auto found = runs_.find(listing.name());
  if (found != runs_.end() && found->second.seats.contains(listing.id())) {
    return absl::OkStatus();
  }
  if (found == runs_.end() || !found->second.job->HasLiveMembers()) {
    v1::JobSpec spec;
    spec.set_name(listing.name());
    spec.mutable_sync()->set_kind(v1::Sync::ASYNC);
    spec.set_workers(1);
    spec.set_epochs(1);
    spec.set_batches_per_data_shard(1);
    PARAMO_RETURN_IF_ERROR(NormaliseJobSpec(&spec));
    if (found == runs_.end() && !MakeRoom()) return absl::OkStatus();
    runs_[listing.name()] = {
        std::make_unique<Job>(kListingIdBit | ++count_, spec, discarded_),
        {},
        now};
  }
  Run& run = runs_.at(listing.name());
  if (run.job->over() || run.job->member_count() >= kWorkersPerJobMax) {
    return absl::OkStatus();
  }
  v1::JoinJobRequest join;
  join.set_host(listing.host());
  join.set_pid(listing.pid());
  join.set_request_id(listing.id());
  v1::JoinJobReply joined;
  absl::Status status = run.job->Join(join, sessions_, now, &joined);
  if (absl::IsFailedPrecondition(status)) {  // all ranks are taken
    v1::JobSpec larger = run.job->spec();
    larger.set_workers(larger.workers() + 1);
    run.job->SetData(larger);
    status = run.job->Join(join, sessions_, now, &joined);
  }
  PARAMO_RETURN_IF_ERROR(status);
  // No shard knows these workers, so the rank's earlier holder can go at once.
  v1::JobState state;
  run.job->FillState(&state);
  run.job->ForgetFormerMembers(state, Job::Keep::kNone);
  std::erase_if(run.seats, [&](const auto& seat) {
    return seat.second.rank == joined.worker();
  });
  run.seats[listing.id()] = {joined.worker(), joined.session()};
  return absl::OkStatus();
}

bool Listings::MakeRoom() {
  if (runs_.size() < kJobsMax) return true;
  const auto oldest = std::ranges::min_element(runs_, {}, [](const auto& one) {
    return std::pair(one.second.job->HasLiveMembers(), one.second.live_at);
  });
  if (oldest->second.job->HasLiveMembers()) return false;
  runs_.erase(oldest);
  return true;
}

Job* Listings::Find(const std::string& name) const {
  const auto found = runs_.find(name);
  return found == runs_.end() ? nullptr : found->second.job.get();
}

void Listings::Tick(absl::Duration now) {
  for (auto& [name, run] : runs_) {
    if (!run.job->HasLiveMembers()) continue;
    run.live_at = now;
    run.job->Tick(now);
  }
  std::erase_if(runs_, [now](const auto& one) {
    return now - one.second.live_at > kListedAfterEnd;
  });
  discarded_.Clear();
}

}  // namespace paramo
