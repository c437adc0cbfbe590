// Service Coordinator. Every call takes the same way: into the loop, through
// one method of Core, and out when that says so. Only heartbeats of servers
// take none of it.
#include "server/coordinator/service.h"

#include <grpcpp/grpcpp.h>

#include <algorithm>
#include <chrono>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/health/old_jobs.h"
#include "common/routing/lineage.h"
#include "common/tls/denial_log.h"
#include "common/tls/permissions.h"
#include "common/transport/grpc_time.h"
#include "common/transport/not_leading.h"
#include "common/transport/server/access_control.h"
#include "paramo/v1/control.grpc.pb.h"
#include "paramo/v1/rendezvous.grpc.pb.h"
#include "paramo/v1/snapshot.grpc.pb.h"
#include "server/coordinator/request_policy.h"
#include "server/coordinator/snapshots/operations.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

// A barrier answers this long before the caller's own deadline, so that the
// answer, which names who is missing, arrives in time.
constexpr absl::Duration kAnswerTime = absl::Milliseconds(100);

grpc::Status ToGrpc(const absl::Status& status) {
  if (status.ok()) return grpc::Status::OK;
  return grpc::Status(static_cast<grpc::StatusCode>(status.code()),
                      std::string(status.message().substr(0, kErrorBytesMax)));
}

// What is left of the caller's deadline, within our own bounds.
absl::Duration TimeLeft(const grpc::CallbackServerContext& context) {
  absl::Duration most = absl::Milliseconds(kDeadlineMaxMs);
  absl::Duration left = TimeUntil(context.raw_deadline());
  if (left == absl::InfiniteDuration()) {
    return absl::Milliseconds(kDeadlineDefaultMs);
  }
  left -= std::min(kAnswerTime, left / 4);
  return std::min(std::max(left, absl::ZeroDuration()), most);
}

// OK while somebody waits for the answer. gRPC cancels a call whose deadline
// has passed, but only a moment later.
absl::Status CheckAwaited(const grpc::CallbackServerContext& context) {
  if (context.IsCancelled()) return absl::CancelledError("cancelled");
  if (TimeUntil(context.raw_deadline()) <= absl::ZeroDuration()) {
    return absl::DeadlineExceededError("the deadline had passed already");
  }
  return absl::OkStatus();
}

bool RunsWhileSuspended(absl::string_view method) {
  return method == "RegisterServer" || method == "RecoverCluster" ||
         method == "PollGroup";
}

bool OpensSession(absl::string_view method) {
  return method == "OpenSession" || method == "JoinJob";
}

using Context = grpc::CallbackServerContext;
using Reactor = grpc::ServerUnaryReactor;

// Passes calls to the leader's loop and counts their results.
class LoopService {
 protected:
  explicit LoopService(const ServiceParts& parts) : parts_(parts) {}

  template <typename Request, typename Call>
  Reactor* Run(const char* method, Context* context, const Request* request,
               Call call) {
    Reactor* reactor = context->DefaultReactor();
    absl::StatusOr<std::shared_ptr<Term>> term = parts_.leadership.Current();
    if (!term.ok()) return Refuse(method, context, reactor, term.status());
    const tls::Identity caller = CallerOf(*context);
    const Core::Done done = [=, this](const absl::Status& status) {
      if (!absl::IsPermissionDenied(status) && tls::IsAudited(method)) {
        for (const std::string& line : DescribeForAudit(*request)) {
          audit_.Record({caller, context->peer(), method, line}, status);
        }
      }
      Finish(method, reactor, denials_.Record(caller, method, status));
    };
    absl::Status posted = CheckRequestScope(caller, *request);
    if (posted.ok()) {
      posted = (*term)->loop->Post([=](Core& core, absl::Duration now) {
        // The caller gave up while this waited: do nothing for nobody.
        const absl::Status awaited = CheckAwaited(*context);
        if (!awaited.ok()) return done(awaited);
        if (!core.suspension().ok() && !RunsWhileSuspended(method)) {
          return done(core.suspension());
        }
        if (OpensSession(method)) BindNextSession(caller, core.sessions());
        call(core, now, done);
      });
    }
    if (!posted.ok()) done(posted);
    return reactor;
  }

  Reactor* Refuse(const char* method, Context* context, Reactor* reactor,
                  const absl::Status& why) {
    context->AddTrailingMetadata(kNotLeadingKey, "1");
    Finish(method, reactor, why);
    return reactor;
  }

  void Finish(const char* method, Reactor* reactor,
              const absl::Status& status) {
    parts_.metrics
        .AddCounter("paramo_coordinator_calls_total",
                    "Calls answered, by method and status code.",
                    {{"method", method},
                     {"code", absl::StatusCodeToString(status.code())}})
        .Add();
    reactor->Finish(ToGrpc(status));
  }

  const ServiceParts parts_;
  tls::DenialLog denials_{parts_.metrics};
  AuditLog audit_;
};

class CoordinatorService final : public v1::Coordinator::CallbackService,
                                 private LoopService {
 public:
  explicit CoordinatorService(const ServiceParts& parts) : LoopService(parts) {}

  // Not through the loop, so that it is never behind a slow request.
  Reactor* Heartbeat(Context* context, const v1::HeartbeatRequest* request,
                     v1::HeartbeatReply* reply) override {
    Reactor* reactor = context->DefaultReactor();
    absl::StatusOr<std::shared_ptr<Term>> found = parts_.leadership.Current();
    if (!found.ok())
      return Refuse("Heartbeat", context, reactor, found.status());
    Term& term = **found;
    const auto post_reports = [&] {
      return term.loop->Post([beat = *request](Core& core, absl::Duration now) {
        core.OnReports(beat, now);
      });
    };
    if (request->has_loading()) {
      Finish("Heartbeat", reactor, post_reports());
      return reactor;
    }
    const auto state = parts_.watch.state();
    if (state != nullptr &&
        !DescendsFrom(*state, {request->seen_version(), request->seen_run()})) {
      Finish("Heartbeat", reactor,
             absl::NotFoundError("the server's state is unknown; register"));
      return reactor;
    }
    std::map<uint32_t, uint64_t> open_rounds;
    for (const v1::JobClock& job : request->jobs()) {
      open_rounds[job.job()] = job.open_round();
    }
    const uint64_t applied = term.liveness.AppliedByAll();
    absl::StatusOr<bool> advanced =
        term.liveness.Hear(request->server_id(), request->incarnation(),
                           request->applied_version(), parts_.time.Now(),
                           open_rounds, request->data_progress());
    if (advanced.ok() &&
        (request->stopping() || request->has_damage() ||
         request->has_progress() || !request->replicas().empty() ||
         request->has_storage() || request->has_positions())) {
      // Dropped when the inbox is full: replicas say it again.
      post_reports().IgnoreError();
    }
    if (advanced.ok() && request->has_quotas()) {
      // Likewise: the next report follows soon.
      (void)term.loop->Post(
          [server = request->server_id(), report = request->quotas()](
              Core& core, absl::Duration) {
            core.quotas().OnReport(server, report);
          });
    }
    if (state != nullptr) reply->set_version(state->version());
    if (advanced.ok()) {
      parts_.dates.Cast({request->server_id()}, request->date());
      parts_.dates.Fill(*reply->mutable_date());
      term.core->closed_sessions().Read(request->closed_sessions_cursor(),
                                        *reply);
    }
    absl::Status status = advanced.status();
    if (status.ok() && request->leaving()) {
      status = term.loop->Post(
          [server = request->server_id(), incarnation = request->incarnation()](
              Core& core, absl::Duration now) {
            core.ServerGone(server, incarnation, "it said goodbye", now);
          });
    } else if (status.ok() && *advanced && term.core->has_applied_waits() &&
               term.liveness.AppliedByAll() > applied) {
      // Somebody may wait for just this; when the inbox is full, the next tick
      // finds it.
      (void)term.loop->Post(
          [](Core& core, absl::Duration now) { core.Tick(now); });
    }
    Finish("Heartbeat", reactor, status);
    return reactor;
  }

  // The response has the date, because the server replays its log next.
  Reactor* RegisterServer(Context* context,
                          const v1::RegisterServerRequest* request,
                          v1::RegisterServerReply* reply) override {
    const auto call = [=, this](Core& core, absl::Duration now,
                                const Core::Done& done) {
      const auto finish = [=, this](const absl::Status& status) {
        if (status.ok()) {
          parts_.dates.Cast({reply->server_id()}, request->date());
          parts_.dates.Fill(*reply->mutable_date());
        }
        done(status);
      };
      core.RegisterServer(*request, reply, now, finish);
    };
    return Run("RegisterServer", context, request, call);
  }

  Reactor* ReadDate(Context* context, const v1::ReadDateRequest* request,
                    v1::ClusterDate* reply) override {
    return Run("ReadDate", context, request,
               [=, this](Core&, absl::Duration, const Core::Done& done) {
                 if (!request->coordinator().empty()) {
                   parts_.dates.Cast(
                       {.coordinator = Printable(request->coordinator())},
                       request->date());
                 }
                 parts_.dates.Fill(*reply);
                 done(absl::OkStatus());
               });
  }

  Reactor* Barrier(Context* context, const v1::BarrierRequest* request,
                   v1::BarrierReply*) override {
    absl::Duration timeout = TimeLeft(*context);
    return Run(
        "Barrier", context, request,
        [request, timeout](Core& core, absl::Duration now, Core::Done done) {
          core.Barrier(*request, timeout, now, std::move(done));
        });
  }

  Reactor* ListTables(Context* context, const v1::ListTablesRequest* request,
                      v1::ListTablesReply* reply) override {
    return Run("ListTables", context, request,
               [=](Core& core, absl::Duration now, Core::Done done) {
                 core.ListTables(*request, reply, now,
                                 [=](const absl::Status& status) {
                                   KeepInScope(CallerOf(*context),
                                               *reply->mutable_tables());
                                   done(status);
                                 });
               });
  }

  Reactor* ListJobs(Context* context, const v1::ListJobsRequest* request,
                    v1::ListJobsReply* reply) override {
    return Run(
        "ListJobs", context, request,
        [=](Core& core, absl::Duration now, Core::Done done) {
          core.ListJobs(*request, reply, now, [=](const absl::Status& status) {
            KeepInScope(CallerOf(*context), *reply->mutable_jobs());
            KeepInScope(CallerOf(*context), *reply->mutable_federations());
            if (request->has_finished_max()) {
              health::OmitOldJobs(request->finished_max(), *reply);
            }
            done(status);
          });
        });
  }

  Reactor* ListQuotas(Context* context, const v1::ListQuotasRequest* request,
                      v1::ListQuotasReply* reply) override {
    return Run("ListQuotas", context, request,
               [=](Core& core, absl::Duration, const Core::Done& done) {
                 core.quotas().FillList(*reply);
                 KeepQuotasInScope(CallerOf(*context), *reply);
                 done(absl::OkStatus());
               });
  }

  Reactor* ListRuns(Context* context, const v1::ListRunsRequest* request,
                    v1::ListRunsReply* reply) override {
    return Run("ListRuns", context, request,
               [=](Core& core, absl::Duration, const Core::Done& done) {
                 const absl::Status valid =
                     ValidateName("the name", request->name());
                 if (valid.ok()) core.history().FillRuns(*request, *reply);
                 done(valid);
               });
  }

  Reactor* ListEvents(Context* context, const v1::ListEventsRequest* request,
                      v1::ListEventsReply* reply) override {
    return Run("ListEvents", context, request,
               [=](Core& core, absl::Duration, const Core::Done& done) {
                 *reply = *core.history().events();
                 KeepEventsInScope(CallerOf(*context), *reply);
                 done(absl::OkStatus());
               });
  }

// The rest: Core has a method of the same name for each.
#define PARAMO_FORWARD(method, Request, ReplyType)                          \
  Reactor* method(Context* context, const v1::Request* request,             \
                  v1::ReplyType* reply) override {                          \
    return Run(                                                             \
        #method, context, request,                                          \
        [request, reply](Core& core, absl::Duration now, Core::Done done) { \
          core.method(*request, reply, now, std::move(done));               \
        });                                                                 \
  }
  PARAMO_FORWARD(ReportUnreachable, ReportUnreachableRequest,
                 ReportUnreachableReply)
  PARAMO_FORWARD(CreateTable, CreateTableRequest, CreateTableReply)
  PARAMO_FORWARD(DescribeTable, DescribeTableRequest, Table)
  PARAMO_FORWARD(AlterTable, AlterTableRequest, Table)
  PARAMO_FORWARD(DropTable, DropTableRequest, DropTableReply)
  PARAMO_FORWARD(OpenSession, OpenSessionRequest, OpenSessionReply)
  PARAMO_FORWARD(RenewSession, RenewSessionRequest, RenewSessionReply)
  PARAMO_FORWARD(CreateJob, CreateJobRequest, CreateJobReply)
  PARAMO_FORWARD(JoinJob, JoinJobRequest, JoinJobReply)
  PARAMO_FORWARD(LeaveJob, LeaveJobRequest, LeaveJobReply)
  PARAMO_FORWARD(WorkerHeartbeat, WorkerHeartbeatRequest, WorkerHeartbeatReply)
  PARAMO_FORWARD(LeaseData, LeaseDataRequest, LeaseDataReply)
  PARAMO_FORWARD(DescribeJob, DescribeJobRequest, JobReport)
  PARAMO_FORWARD(StopJob, StopJobRequest, StopJobReply)
  PARAMO_FORWARD(DeleteJob, DeleteJobRequest, DeleteJobReply)
  PARAMO_FORWARD(TransferShard, TransferShardRequest, TransferShardReply)
  PARAMO_FORWARD(UnsafePromote, UnsafePromoteRequest, UnsafePromoteReply)
  PARAMO_FORWARD(DrainServer, DrainServerRequest, DrainServerReply)
  PARAMO_FORWARD(LimitRebuilds, LimitRebuildsRequest, LimitRebuildsReply)
  PARAMO_FORWARD(SetQuota, SetQuotaRequest, Quota)
  PARAMO_FORWARD(RecoverCluster, RecoverClusterRequest, RecoverClusterReply)
  PARAMO_FORWARD(AcknowledgeLosses, AcknowledgeLossesRequest,
                 AcknowledgeLossesReply)
  PARAMO_FORWARD(RecordErasure, RecordErasureRequest, RecordErasureReply)
};

class SnapshotService final : public v1::Snapshots::CallbackService,
                              private LoopService {
 public:
  SnapshotService(const ServiceParts& parts, SnapshotDriver& driver)
      : LoopService(parts), driver_(driver) {}

  Reactor* CreateSnapshot(Context* context,
                          const v1::CreateSnapshotRequest* request,
                          v1::SnapshotProgress* reply) override {
    return Run("CreateSnapshot", context, request,
               [=, this](Core&, absl::Duration, Core::Done done) {
                 done(driver_.Submit(CallerOf(*context), *request, reply));
               });
  }
  Reactor* SetSchedule(Context* context, const v1::SnapshotSchedule* request,
                       v1::ScheduleStatus* reply) override {
    return Run("SetSchedule", context, request,
               [=, this](Core& core, absl::Duration, Core::Done done) {
                 const absl::Status allowed =
                     CheckStoreLocation(driver_.locations(), request->url());
                 if (!allowed.ok()) return done(allowed);
                 v1::SnapshotSchedule schedule = *request;
                 schedule.set_prefix(CallerOf(*context).prefix);
                 const absl::Time date = parts_.dates.calendar().Now().time;
                 core.SetSchedule(schedule, reply, date, std::move(done));
               });
  }
  PARAMO_FORWARD(RecordErasureLog, RecordErasureLogRequest,
                 RecordErasureLogReply)
  PARAMO_FORWARD(DeleteSchedule, DeleteScheduleRequest, DeleteScheduleReply)
#undef PARAMO_FORWARD
  Reactor* ListSchedules(Context* context,
                         const v1::ListSchedulesRequest* request,
                         v1::ListSchedulesReply* reply) override {
    return Run("ListSchedules", context, request,
               [=](Core& core, absl::Duration now, Core::Done done) {
                 core.ListSchedules(
                     *request, reply, now, [=](const absl::Status& end) {
                       KeepInScope(CallerOf(*context),
                                   *reply->mutable_schedules());
                       KeepInScope(CallerOf(*context),
                                   *reply->mutable_version_usage());
                       done(end);
                     });
               });
  }
  Reactor* RecordErasedKeys(Context* context, const v1::ErasedKeys*,
                            v1::RecordErasureLogReply*) override {
    Reactor* reactor = context->DefaultReactor();
    Finish("RecordErasedKeys", reactor,
           absl::FailedPreconditionError(
               "nothing was erased; upgrade this client, and repeat that"));
    return reactor;
  }
  Reactor* ShareErasures(Context* context,
                         const v1::ShareErasuresRequest* request,
                         v1::ShareErasuresReply* reply) override {
    return Run("ShareErasures", context, request,
               [=, this](Core& core, absl::Duration, const Core::Done& done) {
                 done(driver_.erasures().Poll(core, *request, *reply));
               });
  }
  Reactor* ListErasedKeys(Context* context,
                          const v1::ListErasedKeysRequest* request,
                          v1::ListErasedKeysReply* reply) override {
    const auto call = [=](Core& core, absl::Duration now,
                          const Core::Done& done) {
      core.ListErasedKeys(*request, reply, now, [=](const absl::Status& end) {
        done(end.ok() ? CheckErasuresInScope(CallerOf(*context), *reply) : end);
      });
    };
    return Run("ListErasedKeys", context, request, call);
  }
  Reactor* PublishRestore(Context* context,
                          const v1::PublishRestoreRequest* request,
                          v1::PublishRestoreReply* reply) override {
    return Run("PublishRestore", context, request,
               [=](Core& core, absl::Duration now, Core::Done done) {
                 const tls::Identity caller = CallerOf(*context);
                 absl::Status allowed =
                     CheckStagingScope(caller, *request, *core.published());
                 if (!allowed.ok()) return done(allowed);
                 allowed = ErasureSharer::NoteSource(core, *request);
                 if (!allowed.ok()) return done(allowed);
                 // A run of `replicate` has only a group under its job's name.
                 for (const std::string& job : request->remove_jobs()) {
                   const absl::Status idle = core.groups().CheckIdle(job);
                   if (request->dry_run() && !idle.ok()) return done(idle);
                   if (!request->dry_run()) core.groups().Forget(job);
                 }
                 reply->set_removes_jobs(true);
                 reply->set_staging_prefix(caller.prefix);
                 core.PublishRestore(*request, reply, now, std::move(done));
               });
  }
  Reactor* StartCopy(Context* context, const v1::StartCopyRequest* request,
                     v1::CopyId* reply) override {
    return Run("StartCopy", context, request,
               [=, this](Core& core, absl::Duration, const Core::Done& done) {
                 done(driver_.copies().Start(CallerOf(*context), *request,
                                             *core.published(), *reply));
               });
  }
  Reactor* PollCopy(Context* context, const v1::CopyId* request,
                    v1::SnapshotProgress* reply) override {
    return Run(
        "PollCopy", context, request,
        [=, this](Core&, absl::Duration, const Core::Done& done) {
          done(driver_.copies().Poll(CallerOf(*context), *request, *reply));
        });
  }
  Reactor* ListOperations(Context* context,
                          const v1::ListOperationsRequest* request,
                          v1::ListOperationsReply* reply) override {
    return Run("ListOperations", context, request,
               [=, this](Core& core, absl::Duration, const Core::Done& done) {
                 ListVisibleOperations(driver_, CallerOf(*context),
                                       core.handover_turns(), *reply);
                 done(absl::OkStatus());
               });
  }
  Reactor* CancelOperation(Context* context,
                           const v1::CancelOperationRequest* request,
                           v1::Operation* reply) override {
    return Run("CancelOperation", context, request,
               [=, this](Core&, absl::Duration, const Core::Done& done) {
                 done(CancelVisibleOperation(driver_, CallerOf(*context),
                                             request->id(), *reply));
               });
  }

 private:
  SnapshotDriver& driver_;
};

class RendezvousService final : public v1::Rendezvous::CallbackService,
                                private LoopService {
 public:
  explicit RendezvousService(const ServiceParts& parts) : LoopService(parts) {}

  Reactor* PollGroup(Context* context, const v1::PollGroupRequest* request,
                     v1::PollGroupReply* reply) override {
    return Run(
        "PollGroup", context, request,
        [request, reply](Core& core, absl::Duration now, Core::Done done) {
          done(core.groups().Poll(*request, now, *reply));
        });
  }
};

}  // namespace

std::unique_ptr<grpc::Service> MakeCoordinatorService(
    const ServiceParts& parts) {
  return std::make_unique<CoordinatorService>(parts);
}

std::unique_ptr<grpc::Service> MakeRendezvousService(
    const ServiceParts& parts) {
  return std::make_unique<RendezvousService>(parts);
}

std::unique_ptr<grpc::Service> MakeSnapshotService(const ServiceParts& parts,
                                                   SnapshotDriver& driver) {
  return std::make_unique<SnapshotService>(parts, driver);
}

}  // namespace paramo
