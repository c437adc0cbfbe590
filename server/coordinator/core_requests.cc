// One function per method of service Coordinator: find the machine, call it,
// say when the answer may leave.
#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/release.h"
#include "common/base/status.h"
#include "common/routing/erasure_log.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"
#include "paramo/v1/snapshot.pb.h"
#include "paramo/v1/stored.pb.h"
#include "server/coordinator/core.h"
#include "server/coordinator/snapshots/publish.h"
#include "server/coordinator/validate.h"
#include "common/base/slice.h"

namespace paramo {

// ---- Servers ----------------------------------------------------------------

void Core::RegisterServer(const v1::RegisterServerRequest& request,
                          v1::RegisterServerReply* reply, absl::Duration now,
                          Done done) {
  const absl::Status release = CheckRelease("this server", request.build());
  if (!release.ok()) return Reply(std::move(done), release);
  const absl::Status former_suspension = suspension();
  NoteAccepted();
  absl::Status status = duplicates_.Check(
      *published_, membership_->Find(request.server_id()), request, now);
  if (status.ok()) status = recovery_.Admit(*published_, request, now);
  if (!suspension().ok() && suspension() != former_suspension) Suspend();
  if (status.ok() && request.cluster_id() != 0 &&
      request.cluster_id() != cluster_id()) {
    foreign_servers_.NoteRefused(request, now);  // by Membership::Register
  }
  if (status.ok()) status = membership_->Register(request, reply, now);
  if (status.ok()) {
    has_registration_ = true;
    duplicates_.OnRegistered(reply->server_id());
    foreign_servers_.NoteRegistered(request);
    versions_.NoteStarted(reply->server_id());
    liveness_.Track(reply->server_id(), request.incarnation(), now, kBeatGrace);
    reply->set_heartbeat_ms(static_cast<uint32_t>(
        absl::ToInt64Milliseconds(liveness_.times().heartbeat)));
  }
  Reply(std::move(done), std::move(status));
}

void Core::RecoverCluster(const v1::RecoverClusterRequest& request,
                          v1::RecoverClusterReply* reply, absl::Duration now,
                          Done done) {
  if (suspension().ok()) {
    // Only a server can tell whether the store is current.
    const size_t behind = liveness_.FindBehind(versions_.first_of_run()).size();
    return Reply(std::move(done),
                 has_registration_ || behind < liveness_.Count()
                     ? absl::OkStatus()
                     : absl::UnavailableError(
                           "no server has reported to this coordinator; start "
                           "the servers with its address as --coordinator"));
  }
  const absl::StatusOr<v1::ClusterState> state =
      recovery_.Plan(*published_, request, now, reply);
  absl::Status status = state.status();
  if (status.ok() && options_.shards != 0 &&
      options_.shards != state->shard_count()) {
    status = absl::FailedPreconditionError(
        absl::StrCat("the servers hold ", state->shard_count(),
                     " shards; restart the coordinator without --shards"));
  }
  if (status.ok()) store_failed_ = Restore(*state, now);
  if (status.ok() && store_failed_.ok()) {
    RecordLosses(ListShardsOfMissing(*state, SpanOf(reply->missing_servers())), now);
  }
  Reply(std::move(done), std::move(status));
}

void Core::AcknowledgeLosses(const v1::AcknowledgeLossesRequest& request,
                             v1::AcknowledgeLossesReply*, absl::Duration,
                             Done done) {
  records_.Acknowledge(SpanOf(request.ids()));
  PublishCluster();
  Reply(std::move(done), absl::OkStatus());
}

void Core::RecordErasure(const v1::RecordErasureRequest& request,
                         v1::RecordErasureReply*, absl::Duration, Done done) {
  absl::Status status = records_.AddErasure(request, *published_,
                                            membership_->replica_sets().sets(),
                                            membership_->evidence());
  if (status.ok()) PublishCluster();
  Reply(std::move(done), std::move(status));
}

// ---- Tables -----------------------------------------------------------------

namespace {

// Creates all tables of the request, or none.
absl::Status CreateAllTables(Catalogue& catalogue,
                             const v1::CreateTableRequest& request,
                             v1::CreateTableReply& reply) {
  const auto create = [&](const v1::TableSpec& spec,
                          v1::CreateTableReply& one) {
    const absl::StatusOr<bool> created =
        catalogue.Create(spec, one.mutable_table());
    one.set_created(created.ok() && *created);
    return created.status();
  };
  if (!request.further_specs().empty()) {
    PARAMO_RETURN_IF_ERROR(catalogue.CheckBatch(request));
  }
  PARAMO_RETURN_IF_ERROR(create(request.spec(), reply));
  for (const v1::TableSpec& spec : request.further_specs()) {
    PARAMO_RETURN_IF_ERROR(create(spec, *reply.add_further_tables()));
  }
  return absl::OkStatus();
}

}  // namespace

void Core::CreateTable(const v1::CreateTableRequest& request,
                       v1::CreateTableReply* reply, absl::Duration now,
                       Done done) {
  quotas_.Review(*published_, now);  // a drop may just have made room
  const absl::Status room = quotas_.CheckNewTables(request, *published_);
  if (!room.ok()) return Reply(std::move(done), room);
  Answer answer;
  answer.done = std::move(done);
  answer.status = CreateAllTables(*catalogue_, request, *reply);
  answer.set_version = [reply](uint64_t version) {
    reply->set_state_version(version);
  };
  ReplyWhenApplied(std::move(answer));
}

void Core::DescribeTable(const v1::DescribeTableRequest& request,
                         v1::Table* reply, absl::Duration, Done done) {
  Reply(std::move(done), catalogue_->Describe(request.name(), reply));
}

void Core::AlterTable(const v1::AlterTableRequest& request, v1::Table* reply,
                      absl::Duration, Done done) {
  Answer answer;
  answer.done = std::move(done);
  answer.status = catalogue_->Alter(request, reply);
  ReplyWhenApplied(std::move(answer));
}

void Core::DropTable(const v1::DropTableRequest& request,
                     v1::DropTableReply* reply, absl::Duration, Done done) {
  Answer answer;
  answer.done = std::move(done);
  answer.status =
      static_cast<size_t>(request.further_tables_size()) < kTablesMax
          ? catalogue_->Drop(request.name(), request.id())
          : absl::InvalidArgumentError(absl::StrCat(
                "the request names more than ", kTablesMax, " tables"));
  for (const auto& table : request.further_tables()) {
    // It fails only where no table has this name and id.
    if (answer.status.ok() && table.id() != 0) {
      catalogue_->Drop(table.name(), table.id()).IgnoreError();
    }
  }
  history_.OnTablesDropped(has_model());
  answer.set_version = [reply](uint64_t version) {
    reply->set_state_version(version);
  };
  ReplyWhenApplied(std::move(answer));
}

void Core::ListTables(const v1::ListTablesRequest&, v1::ListTablesReply* reply,
                      absl::Duration, Done done) {
  catalogue_->FillList(reply);
  const auto is_log = [](const v1::Table& table) {
    return IsErasureLog(table.spec());
  };
  auto& tables = *reply->mutable_tables();
  tables.erase(std::remove_if(tables.begin(), tables.end(), is_log),
               tables.end());
  Reply(std::move(done), absl::OkStatus());
}

// ---- Sessions and jobs ------------------------------------------------------

// Servers learn of such a session with its first push, so nobody is waited
// for.
void Core::OpenSession(const v1::OpenSessionRequest&,
                       v1::OpenSessionReply* reply, absl::Duration, Done done) {
  reply->set_session(jobs_.sessions().Take());
  reply->set_session_epoch(1);
  reply->set_lease_ms(session_leases_.lease_ms());
  Reply(std::move(done), absl::OkStatus());
}

void Core::RenewSession(const v1::RenewSessionRequest& request,
                        v1::RenewSessionReply* reply, absl::Duration,
                        Done done) {
  if (!request.closed()) {
    session_leases_.Renew(request.session());
  } else if (request.session() <= jobs_.sessions().last()) {
    closed_sessions_.Add(request.session());
  }
  reply->set_lease_ms(session_leases_.lease_ms());
  Reply(std::move(done), absl::OkStatus());
}

void Core::CreateJob(const v1::CreateJobRequest& request,
                     v1::CreateJobReply* reply, absl::Duration, Done done) {
  const absl::Status status = jobs_.Create(request.spec(), reply);
  if (status.ok()) history_.OnJobStarting(request.spec().name());
  Reply(std::move(done), status);
}

void Core::JoinJob(const v1::JoinJobRequest& request, v1::JoinJobReply* reply,
                   absl::Duration now, Done done) {
  Answer answer;
  answer.done = std::move(done);
  answer.status = jobs_.CheckRoomForMember();
  if (answer.status.ok()) {
    absl::StatusOr<Job*> job = jobs_.Find(request.job());
    if (job.ok()) (*job)->NoteOpenRound(liveness_.OpenRound((*job)->id()));
    answer.status = job.ok()
                        ? (*job)->Join(request, jobs_.sessions(), now, reply)
                        : job.status();
  }
  answer.set_version = [reply](uint64_t version) {
    reply->set_state_version(version);
  };
  answer.decided = [this, reply] {
    absl::StatusOr<Job*> job = jobs_.Find(reply->job());
    const std::optional<WorkerClock> first =
        job.ok() ? (*job)->FirstClockOf(reply->worker(), reply->session()) : 0;
    if (first.has_value()) reply->set_first_clock(*first);
    return first.has_value();
  };
  // The worker cannot send heartbeats before it has the response, and a slow
  // server may delay that for longer than the lease.
  answer.on_tick = [this, reply](absl::Duration then) {
    absl::StatusOr<Job*> job = jobs_.Find(reply->job());
    if (job.ok()) (*job)->RenewLease(reply->worker(), reply->session(), then);
  };
  // A member that does not know it is one must not be waited for.
  answer.undo = [this, reply](absl::Duration then) {
    v1::LeaveJobRequest leave;
    leave.set_job(reply->job());
    leave.set_worker(reply->worker());
    leave.set_session(reply->session());
    leave.set_error("its join did not reach every server");
    absl::StatusOr<Job*> job = jobs_.Find(reply->job());
    // It may have left or been taken over meanwhile; then all is well.
    if (job.ok()) (void)(*job)->Leave(leave, then);
  };
  ReplyWhenApplied(std::move(answer));
}

void Core::LeaveJob(const v1::LeaveJobRequest& request, v1::LeaveJobReply*,
                    absl::Duration now, Done done) {
  absl::StatusOr<Job*> job = jobs_.Find(request.job());
  if (job.ok()) (*job)->NoteOpenRound(liveness_.OpenRound((*job)->id()));
  Answer answer;
  answer.done = std::move(done);
  const bool was_live = job.ok() && (*job)->HasLiveMembers();
  answer.status = job.ok() ? (*job)->Leave(request, now) : job.status();
  if (was_live && (request.is_failure() || !(*job)->HasLiveMembers())) {
    RecordRun(**job, {}, now);
  }
  // A pull that follows the last member's leave must see the last round.
  answer.when_applied =
      job.ok() && request.has_clock() && !(*job)->HasLiveMembers();
  answers_.push_back(std::move(answer));
}

void Core::WorkerHeartbeat(const v1::WorkerHeartbeatRequest& request,
                           v1::WorkerHeartbeatReply* reply, absl::Duration now,
                           Done done) {
  absl::Status status = History::Check(request);
  if (!status.ok()) return Reply(std::move(done), status);
  const Job* recorded = nullptr;
  if (request.has_listing()) {
    const std::string& name = request.listing().name();
    const Job* before = jobs_.listings().Find(name);
    const bool was_live = before != nullptr && before->HasLiveMembers();
    // A worker may also fail before its first heartbeat has listed it.
    if (request.listing().only_reports_end() ||
        (request.listing().is_failure() && !was_live)) {
      status = ValidateName("job name", name);
      if (status.ok() && request.listing().is_starting()) {
        history_.RecordStart(request);
      } else if (status.ok() && !was_live && !jobs_.HasLiveJob(name)) {
        // The last sample of the run's job must not follow the run's end.
        if (request.progress().run_id() != 0) SampleJobs(now);
        history_.RecordEnd(request, has_model(), options_.read_date());
      }
      return Reply(std::move(done), status);
    }
    status = jobs_.listings().Heartbeat(request, now, reply);
    // Beside a live job, the listed workers are its spares.
    if ((was_live || !request.listing().has_error()) &&
        !jobs_.HasLiveJob(name)) {
      recorded = jobs_.listings().Find(name);
    }
  } else {
    const absl::StatusOr<Job*> job = jobs_.Find(request.job());
    status = job.ok() ? (*job)->Heartbeat(request, now, reply) : job.status();
    recorded = job.value_or(nullptr);
  }
  if (status.ok() && recorded != nullptr &&
      (!request.metrics().empty() || request.listing().is_failure() ||
       !recorded->HasLiveMembers())) {
    RecordRun(*recorded, {request.metrics().begin(), request.metrics().end()},
              now);
  }
  Reply(std::move(done), status);
}

void Core::LeaseData(const v1::LeaseDataRequest& request,
                     v1::LeaseDataReply* reply, absl::Duration now, Done done) {
  absl::StatusOr<Job*> job = jobs_.Find(request.job());
  Reply(std::move(done),
        job.ok() ? (*job)->LeaseData(request, now, reply) : job.status());
}

void Core::Barrier(const v1::BarrierRequest& request, absl::Duration timeout,
                   absl::Duration now, Done done) {
  absl::StatusOr<Job*> job = jobs_.Find(request.job());
  if (!job.ok()) return Reply(std::move(done), job.status());
  (*job)->Arrive(request, now + timeout, now, std::move(done));
}

void Core::DescribeJob(const v1::DescribeJobRequest& request,
                       v1::JobReport* reply, absl::Duration now, Done done) {
  if (!request.omit_listing()) {
    const absl::Status status = jobs_.Describe(request.name(), now, reply);
    if (status.ok()) history_.FillReplacement(*reply);
    return Reply(std::move(done), status);
  }
  absl::StatusOr<Job*> job = jobs_.Find(request.name());
  if (job.ok()) (*job)->FillReport(now, reply);
  Reply(std::move(done), job.status());
}

void Core::ListJobs(const v1::ListJobsRequest&, v1::ListJobsReply* reply,
                    absl::Duration now, Done done) {
  jobs_.FillList(now, reply);
  for (v1::JobReport& job : *reply->mutable_jobs()) {
    history_.FillReplacement(job);
  }
  Reply(std::move(done), absl::OkStatus());
}

void Core::StopJob(const v1::StopJobRequest& request, v1::StopJobReply*,
                   absl::Duration now, Done done) {
  const std::string& name = request.name();
  const absl::StatusOr<Job*> job = jobs_.Find(name);
  const bool is_idle = !job.ok() || ((*job)->over() && !jobs_.HasLiveJob(name));
  absl::Status status = jobs_.Stop(name, now);
  if (is_idle && history_.StopStart(name, has_model(), options_.read_date())) {
    status = absl::Status(
        job.ok() ? absl::StatusCode::kFailedPrecondition
                 : absl::StatusCode::kNotFound,
        absl::StrCat("job ", name,
                     " is not training, so only `paramo wait job` ends; a "
                     "worker that is still reading or publishing needs a "
                     "signal"));
  }
  history_.ForgetStart(name);
  Reply(std::move(done), status);
}

void Core::DeleteJob(const v1::DeleteJobRequest& request, v1::DeleteJobReply*,
                     absl::Duration, Done done) {
  absl::Status status = jobs_.Delete(request.name());
  if (!request.keeps_history() && (status.ok() || absl::IsNotFound(status))) {
    // The runs of a listed job outlast its listing.
    if (history_.OnJobDeleted(request.name())) status = absl::OkStatus();
  }
  Reply(std::move(done), status);
}

// ---- Snapshots --------------------------------------------------------------

void Core::SetSchedule(const v1::SnapshotSchedule& request,
                       v1::ScheduleStatus* reply, absl::Time date, Done done) {
  absl::Status status;
  v1::Table unused;
  for (const std::string& table : request.tables()) {
    if (status.ok()) status = catalogue_->Describe(table, &unused);
  }
  if (status.ok()) status = schedules_.Set(request, date, reply);
  Reply(std::move(done), std::move(status));
}

void Core::DeleteSchedule(const v1::DeleteScheduleRequest& request,
                          v1::DeleteScheduleReply*, absl::Duration, Done done) {
  Reply(std::move(done), schedules_.Delete(request.name()));
}

void Core::ListSchedules(const v1::ListSchedulesRequest&,
                         v1::ListSchedulesReply* reply, absl::Duration,
                         Done done) {
  schedules_.FillList(reply);
  snapshot_outcomes_.FillVersionUsage(*reply);
  Reply(std::move(done), absl::OkStatus());
}

// The servers keep the state from which `cluster recover` learns of the logs.
void Core::RecordErasureLog(const v1::RecordErasureLogRequest& request,
                            v1::RecordErasureLogReply*, absl::Duration,
                            Done done) {
  Answer answer;
  answer.done = std::move(done);
  answer.status = erasure_logs_.Record(request);
  ReplyWhenApplied(std::move(answer));
}

void Core::ListErasedKeys(const v1::ListErasedKeysRequest& request,
                          v1::ListErasedKeysReply* reply, absl::Duration,
                          Done done) {
  Reply(std::move(done), erasure_logs_.FillList(request, *reply));
}

void Core::PublishRestore(const v1::PublishRestoreRequest& request,
                          v1::PublishRestoreReply* reply, absl::Duration now,
                          Done done) {
  quotas_.Review(*published_, now);
  absl::Status allowed = quotas_.CheckPublication(request, *published_);
  allowed.Update(erasure_logs_.CheckPublication(request));
  if (!allowed.ok()) return Reply(std::move(done), allowed);
  Answer answer;
  answer.done = std::move(done);
  const uint32_t newest_job = jobs_.newest_id();
  const auto renames = paramo::PublishRestore(request, *catalogue_, jobs_);
  answer.status = renames.status();
  if (renames.ok() && !request.dry_run()) {
    for (const auto& [from, to] : *renames) history_.OnTableRenamed(from, to);
    for (const std::string& job : request.remove_jobs()) {
      history_.OnJobDeleted(job);
    }
    for (const auto& [id, job] : jobs_) {
      if (id > newest_job) history_.OnJobStarting(job->spec().name());
    }
  }
  answer.set_version = [reply](uint64_t version) {
    reply->set_state_version(version);
  };
  ReplyWhenApplied(std::move(answer));
}

// ---- Moving -----------------------------------------------------------------

// A state is in force at the shard's new primary once that one serves.
void Core::TransferShard(const v1::TransferShardRequest& request,
                         v1::TransferShardReply*, absl::Duration, Done done) {
  Answer answer;
  answer.done = std::move(done);
  answer.status = membership_->Transfer(request.shard(), request.to());
  ReplyWhenApplied(std::move(answer));
}

void Core::UnsafePromote(const v1::UnsafePromoteRequest& request,
                         v1::UnsafePromoteReply* reply, absl::Duration,
                         Done done) {
  Answer answer;
  answer.done = std::move(done);
  if (request.empty() == (request.server() != 0)) {
    answer.status = absl::InvalidArgumentError(
        "say either from which server's replica the shard goes on, or that it "
        "begins empty");
  } else if (!request.accept_data_loss()) {
    answer.status = absl::InvalidArgumentError(
        "pushes that were acknowledged may be lost; say that this is accepted");
  } else {
    if (request.has_copy()) {
      membership_->evidence().NoteObservedCopy(
          request.server(), request.shard(),
          {.committed = ReadCommitPosition(request.copy().committed()),
           .last_epoch = request.copy().last_epoch(),
           .last_lsn = request.copy().last_lsn()});
    }
    // A number of its own: every session that there has been has a lower one.
    answer.status = membership_->PromoteUnsafely(
        request.shard(), request.server(), jobs_.sessions().Take(),
        reply->mutable_shard());
  }
  ReplyWhenApplied(std::move(answer));
}

void Core::ReportUnreachable(const v1::ReportUnreachableRequest& request,
                             v1::ReportUnreachableReply*, absl::Duration now,
                             Done done) {
  Reply(std::move(done), membership_->OnUnreachable(request, now));
}

void Core::DrainServer(const v1::DrainServerRequest& request,
                       v1::DrainServerReply*, absl::Duration, Done done) {
  Reply(std::move(done),
        membership_->SetDrained(request.server(), !request.undo()));
}

void Core::LimitRebuilds(const v1::LimitRebuildsRequest& request,
                         v1::LimitRebuildsReply*, absl::Duration, Done done) {
  cluster_->set_rebuild_bytes_per_second(request.bytes_per_second());
  PublishCluster();
  Reply(std::move(done), absl::OkStatus());
}

void Core::SetQuota(const v1::SetQuotaRequest& request, v1::Quota* reply,
                    absl::Duration, Done done) {
  Answer answer;
  answer.done = std::move(done);
  answer.status = quotas_.Set(request, *reply);
  ReplyWhenApplied(std::move(answer));
}

}  // namespace paramo
