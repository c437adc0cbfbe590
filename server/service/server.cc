#include "server/service/server.h"

#include <algorithm>
#include <filesystem>
#include <utility>

#include "absl/strings/str_join.h"
#include "common/base/log.h"
#include "common/base/mutex.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "common/clock/failure_slack.h"
#include "common/config/value.h"
#include "common/health/latency.h"
#include "common/health/trouble_monitor.h"
#include "common/mem/budget.h"
#include "common/metrics/metrics.h"
#include "common/metrics/metrics_http.h"
#include "common/tls/credentials.h"
#include "common/transport/client/state_watch.h"
#include "common/transport/server/advertise.h"
#include "common/transport/server/data_server.h"
#include "common/transport/shm/shm_lanes.h"
#include "common/transport/tune.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"
#include "server/admin/admin_service.h"
#include "server/admin/search_service.h"
#include "server/admin/table_usage.h"
#include "server/service/control/coordinator_link.h"
#include "server/service/control/loading_reporter.h"
#include "server/service/control/progress_reporter.h"
#include "server/service/control/report_board.h"
#include "server/service/control/restart.h"
#include "server/service/peers/peer_links.h"
#include "server/service/peers/peer_service.h"
#include "server/service/quotas/quota_meter.h"
#include "server/service/requests/data_service.h"
#include "server/service/requests/helpers.h"
#include "server/service/requests/hint_service.h"
#include "server/service/run_on.h"
#include "server/service/server_gauges.h"
#include "server/service/startup/startup_reporter.h"
#include "server/service/startup/stored_rows.h"
#include "server/service/storage/derived_sizes.h"
#include "server/service/storage/disk_latency.h"
#include "server/service/storage/memory_governor.h"
#include "server/service/storage/missed_purges.h"
#include "server/service/storage/process_memory.h"
#include "server/service/storage/purge_service.h"
#include "server/service/storage/server_storage.h"
#include "server/service/storage/table_growth.h"
#include "server/service/watched_service.h"
#include "server/shard/rows/largest_table.h"
#include "server/snapshot/snapshot_agent.h"

namespace paramo {
namespace {

std::map<uint32_t, std::string> AddressesOf(const v1::ClusterState& state) {
  std::map<uint32_t, std::string> addresses;
  for (const v1::Server& server : state.servers()) {
    addresses[server.id()] = server.address();
  }
  return addresses;
}

constexpr char kRestartPayload[] = "paramo/restart";

// How long open calls may take to end by themselves.
constexpr absl::Duration kDrainTime = absl::Milliseconds(500);

}  // namespace

absl::Status RestartError(absl::string_view message) {
  absl::Status status = absl::DataLossError(message);
  status.SetPayload(kRestartPayload, absl::Cord());
  return status;
}

bool IsRestartError(const absl::Status& status) {
  return status.GetPayload(kRestartPayload).has_value();
}

// In order of construction; destroyed in reverse.
struct Server::Parts {
  Parts(ServerOptions o, std::function<void(absl::Status)> fatal)
      : options(WithDerivedSizes(std::move(o))), on_fatal(std::move(fatal)) {
    links.SetOnRoundTrip(
        [this](uint32_t server, absl::Duration time, size_t bytes) {
          link_round_trips.Add(server, time, bytes);
          storage.shards().peer_signs().NoteRoundTrip(server, time, bytes,
                                                      clock.Now());
        });
  }

  absl::Status ServeProbes();
  void ReportStartup();
  std::vector<SideService> SideServices();
  absl::Status CheckStarted();
  absl::Status CheckServing() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu);
  absl::Status CheckReady();
  void OfferShm();
  absl::Status Listen();
  void SampleHealth();
  absl::Status Join();
  void StartMissedPurges(const v1::ClusterState& first);
  void OnState(std::shared_ptr<const v1::ClusterState> state);
  void FillHeartbeat(v1::HeartbeatRequest& beat);
  uint64_t VersionInForce();
  void BeatNow() const {
    if (link != nullptr) link->BeatNow();
  }
  ServerIdentity Identity() {
    MutexLock lock(mu);
    return identity;
  }

  const ServerOptions options;
  const std::function<void(absl::Status)> on_fatal;
  SteadyClock clock;
  MetricsRegistry metrics;
  ShardCounters counters{metrics};
  CopyMeter copy_meter{metrics};
  health::Troubles troubles{clock};
  RequestHealth request_health{troubles, clock, counters};
  health::RoundTrips link_round_trips{
      clock, metrics, "paramo_link_seconds",
      "Recent round trip of a replication message to a server, or of one MiB"};
  DiskLatency disk_latency{metrics};
  TableUsage table_usage{clock, metrics, counters};
  Budget held{options.held_bytes_max};
  Budget replies{options.reply_bytes_max};
  ReportBoard reports{[this] { BeatNow(); }};
  PeerLinks links{
      options.threads,
      [this](const ReplicaId& from, const Rope& reply) {
        peer_service->HandleReply(from, reply);
      },
      options.tls,
      PeerLinks::CountLinks(options.threads, options.connections_per_peer_max)};
  ProgressReporter progress_reporter{clock, request_health, links};
  PushPacer pacer{clock, metrics};
  QuotaPacer quota_pacer{clock, options.held_bytes_max / 2};
  QuotaMeter quota_meter{clock, quota_pacer, [this] { BeatNow(); }};
  HintService hints{
      metrics,
      {.view = [this] { return data_service->view(); },
       .shards = [this] { return storage.shards().shards(); },
       .requests = &held,
       .memory_bytes = BufferPlan::Of(options.memory_limit).hints}};
  ServerStorage storage{{.options = options,
                         .clock = clock,
                         .counters = counters,
                         .copies = copy_meter,
                         .held = held,
                         .links = links,
                         .reports = reports,
                         .pacer = pacer,
                         .troubles = troubles,
                         .beat_now = [this] { BeatNow(); },
                         .on_fatal = on_fatal}};
  MemoryGovernor memory{
      {.plan = MemoryPlan::Of(options.memory_limit, options.threads),
       .clock = clock,
       .rows = storage.row_memory(),
       .replies = replies,
       .measure = MeasureProcessMemory,
       .release_free = ReleaseFreeMemory,
       .sessions = [this] { return counters.session_bytes.Value(); }}};
  std::unique_ptr<Helpers> helpers;
  std::unique_ptr<DataService> data_service;
  std::unique_ptr<PeerService> peer_service;
  StateWatch state_watch;
  std::unique_ptr<AdminService> admin;
  std::unique_ptr<SearchService> search;
  std::unique_ptr<SnapshotAgent> snapshots;
  std::unique_ptr<PurgeService> purges;
  std::unique_ptr<MissedPurges> missed_purges;  // from the first state on
  std::unique_ptr<MetricsHttp> metrics_http;
  std::unique_ptr<StartupReporter> startup_reporter;
  std::unique_ptr<LoadingReporter> loading_reporter;
  std::unique_ptr<ShmLanes> shm;
  std::unique_ptr<DataServer> data_server;
  std::unique_ptr<CoordinatorLink> link;
  std::vector<MetricsRegistry::Token> gauges;
  TableGrowth table_growth{metrics};
  std::unique_ptr<health::TroubleMonitor> trouble_monitor;
  size_t flushed_shards = 0;    // that OnState has given to write-behind
  std::string address;          // as advertised
  std::string metrics_address;  // as advertised

  Mutex mu;
  CondVar changed;
  // Set when the coordinator has taken this server; a peer may speak first.
  ServerIdentity identity ABSL_GUARDED_BY(mu);
  bool ready ABSL_GUARDED_BY(mu) = false;
  bool caught_up ABSL_GUARDED_BY(mu) = false;
  bool stopping ABSL_GUARDED_BY(mu) = false;
};

// Runs first, because reading the stores may take minutes. A server that cannot
// go on exits, so one that responds is live.
absl::Status Server::Parts::ServeProbes() {
  PARAMO_ASSIGN_OR_RETURN(const Address page,
                          ParseAddress(options.metrics_listen));
  MetricsHttp::Options http;
  http.host = page.host;
  http.port = page.port;
  http.registry = &metrics;
  http.health = [this] {
    MutexLock lock(mu);
    return CheckServing();
  };
  http.probes["/livez"] = absl::OkStatus;
  http.probes["/readyz"] = [this] { return CheckReady(); };
  http.probes["/startupz"] = [this] { return CheckStarted(); };
  PARAMO_ASSIGN_OR_RETURN(metrics_http, MetricsHttp::Start(std::move(http)));
  return absl::OkStatus();
}

void Server::Parts::ReportStartup() {
  admin = std::make_unique<AdminService>(
      metrics,
      [this](std::optional<ShardId> only, const auto& read) {
        for (Shard* shard : storage.shards().shards()) {
          if (only.value_or(shard->id()) != shard->id()) continue;
          if (only) shard->strand().LetRunnerLeave();
          RunOn(
              *shard, [&] { read(*shard); }, "an admin request");
        }
      },
      &troubles, &table_usage, [this] { return storage.has_final_files(); });
  search = std::make_unique<SearchService>(
      metrics, [this] { return storage.shards().shards(); });
  snapshots = std::make_unique<SnapshotAgent>(SnapshotAgent::Options{
      .data_dir = options.data_dir,
      .shards = [this] { return storage.shards().shards(); },
      .counters = &counters,
      .clock = &clock,
      .locations = options.snapshot_locations,
      .cluster = {.addresses = absl::StrJoin(options.coordinators, ","),
                  .tls_dir = options.tls ? options.tls->directory() : ""},
      .expedite = [this](const auto& ids) { quota_pacer.Expedite(ids); }});
  purges = std::make_unique<PurgeService>(PurgeService::Options{
      .storage = storage,
      .data_dir = options.data_dir,
      .clock = clock,
      .on_begin = [this](TableId id) { snapshots->RequireFullCopy(id); }});
  DataServer::Options listening;
  // No client can know a port that the kernel has yet to choose.
  const absl::StatusOr<Address> bound = ParseAddress(options.listen);
  if (bound.ok() && bound->port != 0) listening.listen = {options.listen};
  listening.side = SideServices();
  listening.connections.per_peer = options.connections_per_peer_max;
  listening.receive_bytes_max = options.receive_bytes_max;
  listening.tls = options.tls;
  listening.users = options.users;
  startup_reporter = std::make_unique<StartupReporter>(storage.progress(),
                                                       std::move(listening));
  loading_reporter = std::make_unique<LoadingReporter>(
      storage.progress(), options.coordinators, options.tls);
}

// A starting server must list them all, because UNIMPLEMENTED is a final error.
std::vector<SideService> Server::Parts::SideServices() {
  return {WatchService(admin->Service(), troubles),
          WatchService(search->Service(), troubles),
          snapshots->Service(),
          hints.Service(),
          state_watch.Service(),
          purges->Service()};
}

// Fails during local work only, and so never depends on another process.
absl::Status Server::Parts::CheckStarted() {
  const std::string progress = storage.progress().Text();
  return progress.empty() ? absl::OkStatus() : absl::UnavailableError(progress);
}

absl::Status Server::Parts::CheckServing() const {
  if (stopping) return absl::UnavailableError("stopping");
  return ready ? absl::OkStatus()
               : absl::UnavailableError("no cluster state yet");
}

// Once ready, it stays so: one failure must not make all servers unready.
absl::Status Server::Parts::CheckReady() {
  PARAMO_RETURN_IF_ERROR(CheckStarted());
  MutexLock lock(mu);  // keeps Stop from closing the storage
  PARAMO_RETURN_IF_ERROR(CheckServing());
  if (caught_up) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(CheckCaughtUp(
      *state_watch.state(), {identity.server_id, identity.incarnation}));
  caught_up = VersionInForce() > 0;
  return caught_up ? absl::OkStatus()
                   : absl::UnavailableError("taking over its shards");
}

// Clients that get no shared memory, for whatever reason, use gRPC.
void Server::Parts::OfferShm() {
  if (!options.shm) return;
  const BufferPlan plan = BufferPlan::Of(options.memory_limit);
  ShmLanes::Options lanes;
  lanes.lanes_max = plan.lane_count;
  lanes.lane_bytes = plan.lane;
  lanes.directory = std::filesystem::absolute(options.data_dir) / "shm";
  // Kubernetes' fsGroup opens all of a volume to a group whenever it is
  // mounted.
  std::error_code reported_by_start;
  std::filesystem::permissions(lanes.directory,
                               std::filesystem::perms::owner_all,
                               std::filesystem::perm_options::replace |
                                   std::filesystem::perm_options::nofollow,
                               reported_by_start);
  auto offered = ShmLanes::Start(lanes, metrics);
  if (!offered.ok())
    return LogWarning("no shared memory with clients: %s",
                      ToString(offered.status()));
  shm = *std::move(offered);
  data_service->OfferShm(shm->directory(), shm->token());
}

absl::Status Server::Parts::Listen() {
  helpers = std::make_unique<Helpers>(options.threads - 1);
  data_service = std::make_unique<DataService>(clock, held, replies, metrics,
                                               counters, helpers.get());
  data_service->SetStartup(storage.progress());
  data_service->SetPacer(pacer);
  data_service->SetQuotaPacer(quota_pacer);
  data_service->SetMemory(memory);
  data_service->SetHealth(request_health);
  peer_service = std::make_unique<PeerService>(
      storage.shards(), links, pacer, storage.rebuilds(), *helpers, metrics);

  OfferShm();
  DataServer::Options listening;
  listening.listen = {options.listen};
  listening.serving = false;  // until the first cluster state
  listening.threads = options.threads;
  listening.connections_per_loop = ConnectionsPerLoop();
  listening.handler = [this](std::unique_ptr<IncomingCall> call) {
    if (call->method() == DataMethod::kReplicate && !call->first()) {
      peer_service->Handle(std::move(call));
    } else {
      data_service->Handle(std::move(call));
    }
  };
  listening.side = SideServices();
  listening.reflection = options.reflection;
  listening.connections.per_peer = options.connections_per_peer_max;
  listening.receive_bytes_max = options.receive_bytes_max;
  listening.shm = shm.get();
  listening.metrics = &metrics;
  listening.tls = options.tls;
  listening.users = options.users;
  startup_reporter->StopListening();
  PARAMO_ASSIGN_OR_RETURN(data_server, DataServer::Start(std::move(listening)));
  PARAMO_ASSIGN_OR_RETURN(Address bound, ParseAddress(options.listen));
  bound.port = data_server->port();
  PARAMO_ASSIGN_OR_RETURN(
      const Address advertised,
      ChooseAdvertisedAddress(options.advertise, bound, options.coordinators));
  address = advertised.ToString();

  PARAMO_ASSIGN_OR_RETURN(Address page, ParseAddress(options.metrics_listen));
  page.port = metrics_http->port();
  if (IsWildcard(page)) page.host = advertised.host;
  metrics_address = page.ToString();
  gauges = ExportServerGauges(metrics, options, storage, held, replies);
  trouble_monitor = std::make_unique<health::TroubleMonitor>(
      troubles, metrics, [this] { SampleHealth(); });
  storage.progress().Clear();
  return absl::OkStatus();
}

// A lack of memory is reported for as long as it lasts, even if the clients
// have given up.
void Server::Parts::SampleHealth() {
  request_health.Sample();
  const auto view = data_service->view();
  if (view == nullptr) return;
  table_growth.Sample(*view, storage);
  table_usage.Sample(*view, storage.shards().used_shards(),
                     storage.row_memory(), pacer.pressure());
  link_round_trips.Export();
  if (const ServerLog* log = storage.log()) {
    disk_latency.Sample(clock.Now(), log->Stats());
  }
  request_health.NoteShortage(
      storage.row_memory().exhausted() ||
      (storage.disk() != nullptr && storage.disk()->full()));
  const health::Work new_rows = {health::Activity::kPush, ~uint32_t{0}};
  if (!storage.row_memory().exhausted()) return troubles.NoteSuccess(new_rows);
  const absl::Status cause = NameLargestTable(
      absl::ResourceExhaustedError(
          "the server has no memory for new rows: give it more memory, add "
          "servers or drop tables"),
      &storage.rows(), *view);
  troubles.NoteFailure(new_rows, cause.message(), kRequestPatience);
}

absl::Status Server::Parts::Join() {
  CoordinatorLink::Options joining;
  joining.coordinators = options.coordinators;
  joining.tls = options.tls;
  joining.address = address;
  joining.metrics_address = metrics_address;
  joining.name = options.name;
  joining.zone = options.zone;
  joining.host_id = options.host_id;
  joining.restored = storage.restored();
  joining.incarnation = storage.data_dir().incarnation();
  joining.cluster_id = storage.data_dir().cluster_id();
  joining.server_id = storage.data_dir().server_id();
  joining.continues = storage.continues();
  joining.former_incarnations = storage.data_dir().former();
  PARAMO_ASSIGN_OR_RETURN(v1::ClusterState last,
                          LastClusterState(storage.meta()));
  if (last.version() > 0) {
    joining.last_state = std::make_shared<v1::ClusterState>(std::move(last));
  }
  joining.cancelled = options.cancelled;
  joining.damage = [this] { return storage.damage(); };
  joining.capacity_bytes = storage.MeasureCapacity();
  joining.on_confirmed = std::bind_front(&StateConfirmation::Note,
                                         &storage.shards().confirmation());
  joining.calendar = &storage.shards().calendar();
  link = std::make_unique<CoordinatorLink>(std::move(joining), clock);
  PARAMO_ASSIGN_OR_RETURN(CoordinatorLink::Registration me,
                          link->Register(options.register_timeout));
  PARAMO_RETURN_IF_ERROR(storage.Adopt(me.cluster_id, me.server_id));
  const ServerIdentity self = {me.cluster_id, me.cluster_incarnation,
                               me.server_id, storage.data_dir().incarnation()};
  peer_service->Start(self,
                      *storage.replica_io());  // before a Hello is answered
  data_service->SetIdentity(self);
  links.SetIdentity(self);
  {
    MutexLock lock(mu);
    identity = self;
  }
  link->Start(
      [this](std::shared_ptr<const v1::ClusterState> state) {
        OnState(std::move(state));
      },
      [this](v1::HeartbeatRequest& beat) { FillHeartbeat(beat); },
      [this](absl::Span<const SessionId> sessions) {
        storage.shards().closed_sessions().Add(sessions);
      });
  return absl::OkStatus();
}

// Of the newest state that the shards keep to and that requests are routed by.
// Who has made a table waits for it, then uses the table.
uint64_t Server::Parts::VersionInForce() {
  const auto routing = data_service->view();
  return routing == nullptr
             ? 0
             : std::min(routing->version, storage.shards().VersionInForce());
}

// On the link's beating thread.
void Server::Parts::FillHeartbeat(v1::HeartbeatRequest& beat) {
  // Before the rounds: who sees the version sees the rounds that go with it.
  beat.set_applied_version(VersionInForce());
  beat.set_data_progress(data_service->progress() + peer_service->progress());
  // Of the jobs that the coordinator still has.
  const std::map<uint32_t, WorkerClock> open_rounds =
      storage.shards().OpenRounds();
  const auto view = data_service->view();
  for (size_t i = 0; view != nullptr && i < view->jobs.size(); ++i) {
    const auto open = open_rounds.find(view->jobs[i].id);
    if (open == open_rounds.end()) continue;
    v1::JobClock& clock = *beat.add_jobs();
    clock.set_job(open->first);
    clock.set_open_round(open->second);
  }
  const bool is_current =
      view != nullptr && link->LostFor() == absl::ZeroDuration();
  progress_reporter.Fill(
      storage.shards(),
      {.state = is_current ? view->state.get() : nullptr,
       .starting = view == nullptr || !storage.progress().Text().empty(),
       .pressure = pacer.own_pressure()},
      beat);
  quota_meter.Fill(beat);
  storage.reporter()->Fill(beat);
  storage.shards().positions().Fill(clock.Now(), beat);
  for (const ReplicaReport& report : reports.Take()) {
    v1::ReplicaReport& out = *beat.add_replicas();
    // A damaged replica asks to be dropped itself.
    out.set_kind(report.kind == ReplicaReport::Kind::kDamaged
                     ? v1::ReplicaReport::DROP
                     : static_cast<v1::ReplicaReport::Kind>(
                           static_cast<int>(report.kind) + 1));
    out.set_shard(report.shard);
    out.set_epoch(report.epoch);
    out.mutable_peer()->set_server(report.peer.server);
    out.mutable_peer()->set_incarnation(report.peer.incarnation);
    out.set_last_epoch(report.last_epoch);
    out.set_last_lsn(report.last_lsn);
    FillCommitPosition(report.committed, *out.mutable_committed());
    out.set_unconfirmed(report.unconfirmed);
    out.set_has_final_files(storage.has_final_files());
    if (report.kind == ReplicaReport::Kind::kDrop) {
      out.set_waited_ms(report.waited_ms);
    }
  }
}

void Server::Parts::StartMissedPurges(const v1::ClusterState& first) {
  missed_purges =
      std::make_unique<MissedPurges>(storage.meta(), *purges, state_watch);
  const auto last = LastClusterState(storage.meta());
  const absl::Status noted =
      last.ok() ? missed_purges->Start(*last, first) : last.status();
  if (!noted.ok()) LogWarning("noting missed erasures: %s", ToString(noted));
}

// On the link's watching thread. The order matters: a shard serves a state
// before the service routes by it, and both before it is reported applied.
void Server::Parts::OnState(std::shared_ptr<const v1::ClusterState> state) {
  if (missed_purges == nullptr) StartMissedPurges(*state);
  auto view = MakeClusterView(state, data_service->view().get());
  absl::Status applied = view.status();
  if (view.ok()) {
    links.SetAddresses(AddressesOf(*state));
    links.SetSlack(
        FailureSlack(state->failure_detection().failure_timeout_ms()));
    const ServerIdentity self = Identity();
    applied = storage.Apply(*view, {self.server_id, self.incarnation});
  }
  if (!applied.ok()) {
    on_fatal(Annotate(applied, "applying the cluster state"));
    return;
  }
  std::vector<Shard*> all = storage.shards().shards();
  bool first = data_service->view() == nullptr;
  quota_pacer.Configure(**view, Identity().server_id);
  quota_meter.SetView(*view, all, Identity().server_id);
  data_service->SetView(*std::move(view), all);
  if (first) storage.EndRestore();
  const std::vector<Shard*> used = storage.shards().used_shards();
  while (flushed_shards < used.size()) {
    storage.write_behind().Add(used[flushed_shards++]);
  }
  const uint64_t version = state->version();
  state_watch.Publish(std::move(state));
  {
    MutexLock lock(mu);
    if (!ready && !stopping) data_server->SetServing(true);
    ready = true;
    changed.NotifyAll();
  }
  if (VersionInForce() == version) link->BeatNow();
}

Server::Server(std::unique_ptr<Parts> parts) : parts_(std::move(parts)) {}

Server::~Server() {
  if (parts_ == nullptr) return;
  absl::Status stopped = Stop();
  if (!stopped.ok()) LogError("stopping: %s", ToString(stopped));
}

absl::StatusOr<std::unique_ptr<Server>> Server::Start(
    ServerOptions options, std::function<void(absl::Status)> on_fatal) {
  auto server = std::unique_ptr<Server>(new Server(
      std::make_unique<Parts>(std::move(options), std::move(on_fatal))));
  absl::Status status = server->parts_->ServeProbes();
  server->parts_->ReportStartup();
  server->parts_->memory.Start();
  if (status.ok()) status = server->parts_->storage.Open();
  if (status.ok()) status = server->parts_->Listen();
  if (status.ok()) status = server->parts_->Join();
  if (!status.ok()) {
    server->Stop().IgnoreError();
    return status;
  }
  return server;
}

std::string Server::address() const { return parts_->address; }

std::string Server::metrics_address() const { return parts_->metrics_address; }

bool Server::WaitUntilReady(absl::Duration timeout) {
  absl::Duration deadline = parts_->clock.Now() + timeout;
  MutexLock lock(parts_->mu);
  while (!parts_->ready) {
    absl::Duration left = deadline - parts_->clock.Now();
    if (left <= absl::ZeroDuration()) return false;
    parts_->changed.WaitFor(parts_->mu, left);
  }
  return true;
}

void Server::HandOver(absl::Duration timeout,
                      const std::function<Await()>& await) {
  Parts& parts = *parts_;
  const absl::Duration deadline = parts.clock.Now() + timeout;
  MutexLock lock(parts.mu);
  parts.stopping = true;
  parts.link->AnnounceStop();
  const ReplicaId self = {parts.identity.server_id, parts.identity.incarnation};
  bool told = false;
  while (parts.ready) {
    const auto state = parts.state_watch.state();
    const size_t needed = CountShardsToKeepServing(*state, self, await());
    const size_t left = std::max(needed, CountShardsToHandOver(*state, self));
    if (left == 0) return;
    if (parts.clock.Now() >= deadline || parts.link->LostFor() >= timeout / 5) {
      return LogWarning("stopping with %d shards not handed over", left);
    }
    if (needed > 0 && !std::exchange(told, true)) {
      LogWarning(
          "%d shards need this server until another one returns or copies "
          "them; serving for up to %s, or until SIGINT",
          needed, absl::FormatDuration(timeout));
    }
    parts.changed.WaitFor(parts.mu, absl::Milliseconds(50));
  }
}

absl::Status Server::Stop() {
  std::unique_ptr<Parts> parts = std::move(parts_);
  if (parts == nullptr) return absl::OkStatus();
  {
    MutexLock lock(parts->mu);
    parts->stopping = true;
  }
  parts->startup_reporter.reset();
  parts->loading_reporter.reset();
  parts->quota_pacer.Stop();
  parts->pacer.Stop();
  if (parts->data_server != nullptr) parts->data_server->SetServing(false);
  if (parts->link != nullptr) parts->link->Stop(/*leaving=*/true);
  parts->quota_meter.Stop();
  if (parts->storage.is_open()) parts->storage.shards().StopServing();
  parts->state_watch.Stop();
  if (parts->data_server != nullptr) parts->data_server->Shutdown(kDrainTime);
  parts->search.reset();
  parts->missed_purges.reset();
  parts->purges.reset();
  parts->snapshots.reset();
  parts->gauges.clear();
  parts->trouble_monitor.reset();
  if (parts->helpers != nullptr) parts->helpers->Stop();  // they use shards
  absl::Status closed = parts->storage.Close();
  parts->metrics_http.reset();  // its probes use the other parts
  return closed;
}

}  // namespace paramo
