// The composition root: chooses the store, the clock and the ports, and puts
// the parts together.
#include "server/coordinator/coordinator.h"

#include <grpcpp/impl/service_type.h>

#include <algorithm>
#include <atomic>
#include <system_error>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/private_directory.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "common/health/latency.h"
#include "common/health/trouble_monitor.h"
#include "common/metrics/metrics_http.h"
#include "common/routing/missing_servers.h"
#include "common/transport/address.h"
#include "common/transport/client/state_watch.h"
#include "common/transport/server/advertise.h"
#include "common/transport/server/data_server.h"
#include "common/transport/server/insecure.h"
#include "paramo/v1/cluster.pb.h"
#include "server/coordinator/dashboard/dashboard.h"
#include "server/coordinator/federation_host.h"
#include "server/coordinator/history/history_writer.h"
#include "server/coordinator/kv/embedded_kv.h"
#include "server/coordinator/kv/etcd_kv.h"
#include "server/coordinator/leader/leader_loop.h"
#include "server/coordinator/leader/leadership.h"
#include "server/coordinator/monitor/monitor.h"
#include "server/coordinator/monitor/placement_progress.h"
#include "server/coordinator/preflight.h"
#include "server/coordinator/request_policy.h"
#include "server/coordinator/service.h"
#include "server/coordinator/validate.h"
#include "server/federated/service.h"

namespace paramo {
namespace {

constexpr char kEtcdScheme[] = "etcd://";
// Of a lease, what is never used: for clocks that differ in speed.
constexpr double kLeaseMargin = 0.15;

absl::Status MakeDataDir(const std::string& path) {
  PARAMO_RETURN_IF_ERROR(CheckStoreDirectory(path));
  std::error_code error;
  CreatePrivateDirectories(path, error);
  if (error) {
    return absl::InvalidArgumentError(
        absl::StrCat("data directory ", path, ": ", error.message()));
  }
  return absl::OkStatus();
}

absl::StatusOr<std::unique_ptr<KvStore>> OpenStore(
    const CoordinatorOptions& options, const Clock& clock) {
  if (!options.etcd.empty()) {
    PARAMO_RETURN_IF_ERROR(ValidateName("cluster name", options.cluster_name));
    EtcdKvOptions etcd;
    etcd.endpoints = options.etcd;
    etcd.prefix = absl::StrCat("/paramo/", options.cluster_name, "/");
    PARAMO_ASSIGN_OR_RETURN(etcd.security,
                            ReadEtcdSecurity(options.etcd_security));
    return OpenEtcdKv(etcd, clock);
  }
  PARAMO_RETURN_IF_ERROR(MakeDataDir(options.data_dir));
  EmbeddedKvOptions embedded;
  embedded.path = options.data_dir + kEmbeddedStorePath;
  embedded.clock = &clock;
  return OpenEmbeddedKv(embedded);
}

// `before` is null for the first state of a term.
void LogMissingServers(const v1::ClusterState* before,
                       const v1::ClusterState& state) {
  const std::string missing = DescribeMissingServers(state);
  if (missing == (before == nullptr ? "" : DescribeMissingServers(*before))) {
    return;
  }
  if (missing.empty()) {
    LogInfo("all expected servers have registered");
  } else {
    LogInfo("waiting to place the shards: %s", missing);
  }
}

absl::Status WithRecoveryHint(const absl::Status& status) {
  if (!absl::IsDataLoss(status)) return status;
  return absl::DataLossError(absl::StrCat(
      status.message(),
      ". To rebuild the store from the servers, start the coordinator on an "
      "empty one and run `paramo cluster recover`"));
}

}  // namespace

absl::Status ParseStore(absl::string_view text,
                        std::vector<std::string>& endpoints) {
  endpoints.clear();
  if (text == "embedded") return absl::OkStatus();
  if (!absl::ConsumePrefix(&text, kEtcdScheme)) {
    return absl::InvalidArgumentError(absl::StrCat(
        "--store is '", text, "'; it must be `embedded` or ", kEtcdScheme,
        "HOST:PORT,HOST:PORT, for example etcd://10.0.0.1:2379"));
  }
  absl::StatusOr<std::vector<Address>> addresses = ParseAddressList(text);
  PARAMO_RETURN_IF_ERROR(Annotate(addresses.status(), "--store"));
  for (const Address& address : *addresses) {
    endpoints.push_back(address.ToString());
  }
  return absl::OkStatus();
}

// In order of construction; destroyed in reverse.
struct Coordinator::Parts {
  explicit Parts(CoordinatorOptions given) : options(std::move(given)) {}

  const CoordinatorOptions options;
  SteadyClock clock;
  AwakeTime time{clock};
  MetricsRegistry metrics;
  StateWatch watch;
  health::Troubles troubles{clock};
  PlacementProgress placement_progress{troubles};
  health::RoundTrips probes{clock, metrics, "paramo_probe_seconds",
                            "Recent round trip of a probe to a server."};
  health::TroubleMonitor trouble_monitor{troubles, metrics,
                                         [this] { SampleHealth(); }};
  std::unique_ptr<KvStore> kv;
  Leadership leadership;
  DateKeeper dates{{leadership, watch, clock, options.tls}};
  SnapshotDriver snapshots{leadership, clock,       dates.calendar(),
                           metrics,    options.tls, options.snapshot_locations};
  const std::unique_ptr<Monitor> monitor =
      Monitor::Start({leadership, watch, dates.calendar(), metrics});
  std::unique_ptr<HistoryWriter> history_writer;  // once the store is open
  std::string address;                            // that others reach
  // Of the state published last, if it has servers: a cluster without any may
  // be replaced by a recovery under another leader.
  std::atomic<uint64_t> cluster_id = 0;
  // It has led or seen a leader, which shows that its store works.
  std::atomic<bool> has_joined = false;
  std::unique_ptr<grpc::Service> coordinator_service;
  std::unique_ptr<grpc::Service> snapshot_service;
  std::unique_ptr<grpc::Service> rendezvous_service;
  std::unique_ptr<grpc::Service> stats_service;
  std::unique_ptr<FederationHost> federation_host;
  std::unique_ptr<grpc::Service> federation_service;
  std::unique_ptr<DataServer> server;
  std::unique_ptr<LeaderLoop> leader_loop;  // with etcd
  std::vector<MetricsRegistry::Token> gauges;
  std::unique_ptr<MetricsHttp> metrics_http;
  std::unique_ptr<Dashboard> dashboard;

  void SampleHealth() {
    placement_progress.Sample(watch.state().get());
    probes.Export();
  }
  absl::StatusOr<std::string> Serve();
  absl::Status BeginTerm(const StoreFence& fence,
                         std::function<void(const absl::Status&)> on_failed);
  void EndTerm();
  void Campaign();
  void AddGauge(const char* name, const char* help,
                std::function<double()> value);
  absl::StatusOr<std::string> ServeMetrics();
};

absl::StatusOr<std::string> Coordinator::Parts::Serve() {
  PARAMO_ASSIGN_OR_RETURN(Address bound, ParseAddress(options.listen));
  watch.Withdraw("this coordinator is starting; try again");
  const ServiceParts shared = {leadership, time, watch, metrics, dates};
  coordinator_service = MakeCoordinatorService(shared);
  snapshot_service = MakeSnapshotService(shared, snapshots);
  rendezvous_service = MakeRendezvousService(shared);
  stats_service = MakeStatsService(metrics, troubles);
  federation_host = std::make_unique<FederationHost>(
      leadership, watch, *kv, tls::DirectoryOf(options.tls));
  federation_service = federated::MakeService(*federation_host, clock, metrics);

  DataServer::Options server_options;
  server_options.listen = {options.listen};
  server_options.threads = 1;
  server_options.serving = false;
  server_options.side = {watch.Service()};
  server_options.services = {coordinator_service.get(), snapshot_service.get(),
                             rendezvous_service.get(), stats_service.get(),
                             federation_service.get()};
  server_options.reflection = options.reflection;
  server_options.message_bytes_max = kControlMessageBytesMax;
  server_options.connections.per_peer = options.connections_per_peer_max;
  server_options.metrics = &metrics;
  server_options.tls = options.tls;
  server_options.users = options.users;
  PARAMO_ASSIGN_OR_RETURN(server, DataServer::Start(server_options));
  bound.port = server->port();
  federation_host->SetAddress(bound);
  const absl::StatusOr<Address> advertised =
      ChooseAdvertisedAddress(options.advertise, bound, options.etcd);
  if (!options.advertise.empty()) PARAMO_RETURN_IF_ERROR(advertised.status());
  // Standbys only print the leader's address, so an ambiguous one is no error.
  if (!advertised.ok() && !options.etcd.empty()) {
    LogWarning("%s", advertised.status().message());
  }
  address = advertised.value_or(bound).ToString();
  snapshots.SetAddress(address);
  const auto own = federation_host->endpoint();
  snapshots.erasures().SetCluster({own.address, own.tls_dir});
  dates.Start(address);
  return bound.ToString();
}

// ---- Terms ------------------------------------------------------------------

absl::Status Coordinator::Parts::BeginTerm(
    const StoreFence& fence,
    std::function<void(const absl::Status&)> on_failed) {
  CoreOptions core_options;
  core_options.shards = options.shards;
  core_options.servers_expected = options.servers_expected;
  core_options.replicas = options.replicas;
  core_options.recover_after_power_loss = options.recover_after_power_loss;
  core_options.read_date = [this] { return dates.calendar().Now().time; };
  const absl::Time date = core_options.read_date();
  core_options.session_floor =
      options.tls != nullptr ? BoundSessionFloor(date)
                             : static_cast<SessionId>(absl::ToUnixMicros(date));
  core_options.withdraw = [this](const std::string& why) {
    watch.Withdraw(why);
  };
  core_options.balance_after = options.balance_after;
  core_options.restart_grace = options.restart_grace;
  core_options.crash_grace = options.crash_grace;
  core_options.session_lease = options.session_lease;
  core_options.worker_lease = options.worker_lease;
  // A change must outlast the detection of a server that will not apply it.
  core_options.applied_wait += options.times.failure - kSuspicionTime;
  core_options.rule_check = options.rule_check;
  core_options.erased_keys_max = options.erased_keys_max;
  core_options.fence = fence;
  core_options.cluster_id = cluster_id;
  auto publish = [this](std::shared_ptr<const v1::ClusterState> state) {
    LogMissingServers(watch.state().get(), *state);
    if (!state->servers().empty()) cluster_id = state->cluster_id();
    watch.Publish(state);
  };
  auto term = std::make_shared<Term>(options.times);
  auto core =
      Core::Open(core_options, *kv, term->liveness, time.Now(), publish);
  PARAMO_RETURN_IF_ERROR(WithRecoveryHint(core.status()));
  term->fence = fence;
  term->core = *std::move(core);
  dates.BeginTerm(term->core->agreed_unix_ms());
  term->loop = std::make_unique<Loop>(*term->core, time, std::move(on_failed),
                                      options.times);
  term->prober = std::make_unique<Prober>(
      term->liveness, time, [this] { return watch.state(); }, options.tls,
      [this](uint32_t server, absl::Duration round_trip) {
        probes.Add(server, round_trip, /*bytes=*/0);
      });
  auto holds = fence.absent() ? [] { return true; } : fence.holds;
  leadership.Begin(std::move(term), std::move(holds));
  has_joined = true;
  return absl::OkStatus();
}

// The state goes last: until its loop has stopped, the term may publish.
void Coordinator::Parts::EndTerm() {
  leadership.End();
  watch.Withdraw("this coordinator leads no longer; ask the others");
}

void Coordinator::Parts::Campaign() {
  LeaderLoopOptions loop_options;
  loop_options.election.address = address;
  loop_options.election.ttl = options.leader_lease;
  loop_options.election.margin = options.leader_lease * kLeaseMargin;
  loop_options.history = options.etcd_history;
  LeaderHooks hooks;
  hooks.begin = [this](const StoreFence& fence) {
    return BeginTerm(fence,
                     [this](const absl::Status&) { leader_loop->FailTerm(); });
  };
  hooks.end = [this] { EndTerm(); };
  hooks.follow = [this](const std::string& leader) {
    leadership.Follow(leader);
    dates.Follow(leader);
    if (!leader.empty()) has_joined = true;
    watch.Withdraw(leader.empty()
                       ? "no coordinator leads; try again"
                       : absl::StrCat("the coordinator at ", leader, " leads"));
  };
  leader_loop = std::make_unique<LeaderLoop>(
      *kv, clock, std::move(loop_options), std::move(hooks));
  leader_loop->Start();
}

// ---- Metrics ----------------------------------------------------------------

void Coordinator::Parts::AddGauge(const char* name, const char* help,
                                  std::function<double()> value) {
  gauges.push_back(metrics.AddGaugeFunction(name, help, {}, std::move(value)));
}

absl::StatusOr<std::string> Coordinator::Parts::ServeMetrics() {
  AddGauge("paramo_coordinator_leading", "1 while it leads, else 0.",
           [this] { return leadership.Current().ok() ? 1.0 : 0.0; });
  AddGauge(
      "paramo_coordinator_servers_up", "Servers with a sign of life.", [this] {
        auto term = leadership.Current();
        return term.ok() ? static_cast<double>((*term)->liveness.Count()) : 0.0;
      });
  AddGauge("paramo_coordinator_servers_out_of_reach",
           "Servers that beat and do not answer where they serve.", [this] {
             auto state = watch.state();
             if (state == nullptr) return 0.0;
             return static_cast<double>(std::count_if(
                 state->servers().begin(), state->servers().end(),
                 [](const v1::Server& server) {  // a stall has its own gauge
                   return server.out_of_reach() &&
                          server.sickness() != v1::SICKNESS_STALLED;
                 }));
           });
  AddGauge("paramo_coordinator_state_version",
           "Version of the cluster state; 0 while it does not lead.", [this] {
             auto state = watch.state();
             return state == nullptr ? 0.0
                                     : static_cast<double>(state->version());
           });
  if (options.metrics_listen.empty()) return std::string();
  PARAMO_ASSIGN_OR_RETURN(Address bound, ParseAddress(options.metrics_listen));
  MetricsHttp::Options http;
  http.host = bound.host == "localhost" ? "127.0.0.1" : bound.host;
  http.port = bound.port;
  http.registry = &metrics;
  http.probes["/startupz"] = http.probes["/livez"] = absl::OkStatus;
  http.probes["/readyz"] = [this] {
    return has_joined ? absl::OkStatus()
                      : absl::UnavailableError(
                            "no leader has been elected; check etcd");
  };
  PARAMO_ASSIGN_OR_RETURN(metrics_http, MetricsHttp::Start(std::move(http)));
  bound.port = metrics_http->port();
  return bound.ToString();
}

// ---- Life -------------------------------------------------------------------

absl::StatusOr<std::unique_ptr<Coordinator>> Coordinator::Start(
    CoordinatorOptions options) {
  if (!options.on_failed) options.on_failed = [](const absl::Status&) {};
  const bool may_expose = options.users.everyone || options.tls != nullptr;
  PARAMO_RETURN_IF_ERROR(CheckListen(options.listen, may_expose));
  PARAMO_RETURN_IF_ERROR(CheckListen(options.metrics_listen, may_expose));
  // Made first: whatever fails below, its destructor stops what has started.
  std::unique_ptr<Coordinator> coordinator(
      new Coordinator(std::make_unique<Parts>(std::move(options))));
  Parts& parts = *coordinator->parts_;
  if (!parts.options.dashboard_listen.empty()) {
    PARAMO_ASSIGN_OR_RETURN(
        parts.dashboard,
        Dashboard::Start({parts.options.dashboard_listen,
                          parts.options.dashboard_password_file,
                          parts.options.tls, *parts.monitor, parts.watch,
                          parts.metrics, parts.troubles,
                          parts.options.snapshot_locations}));
  }
  auto store = OpenStore(parts.options, parts.clock);
  PARAMO_RETURN_IF_ERROR(WithRecoveryHint(store.status()));
  parts.kv = *std::move(store);
  parts.history_writer = std::make_unique<HistoryWriter>(
      parts.leadership, *parts.kv, parts.dates.calendar());
  PARAMO_ASSIGN_OR_RETURN(coordinator->address_, parts.Serve());
  if (parts.options.etcd.empty()) {
    PARAMO_RETURN_IF_ERROR(
        parts.BeginTerm(StoreFence(), parts.options.on_failed));
  } else {
    parts.Campaign();
  }
  PARAMO_ASSIGN_OR_RETURN(coordinator->metrics_address_, parts.ServeMetrics());
  parts.server->SetServing(true);
  return coordinator;
}

Coordinator::Coordinator(std::unique_ptr<Parts> parts)
    : parts_(std::move(parts)) {}

std::string Coordinator::dashboard_address() const {
  return parts_->dashboard == nullptr ? "" : parts_->dashboard->address();
}

// Watches and waiting calls end first; the server then has nothing left to
// wait for.
Coordinator::~Coordinator() {
  if (parts_->server != nullptr) parts_->server->SetServing(false);
  parts_->watch.Stop();
  if (parts_->history_writer != nullptr) parts_->history_writer->Finish();
  if (parts_->leader_loop != nullptr) parts_->leader_loop->Stop();
  parts_->leadership.End();
  if (parts_->server != nullptr) parts_->server->Shutdown();
}

}  // namespace paramo
