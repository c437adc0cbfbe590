#include "server/serving/replica.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "common/base/status.h"
#include "common/blob/interruptible_store.h"
#include "common/clock/clock.h"
#include "common/hash/crc32c.h"
#include "common/metrics/metrics_http.h"
#include "common/scoring/limits.h"
#include "common/serving/limits.h"
#include "common/transport/address.h"
#include "server/rpc/server.h"
#include "server/serving/requests.h"
#include "server/serving/scoring/rest_server.h"
#include "server/serving/scoring/score_service.h"
#include "server/serving/service.h"

namespace paramo::serving {
namespace {

// For the calls in progress, and for proxies to pass their replies on.
constexpr absl::Duration kShutdownGrace = absl::Seconds(20);
// Room for the other fields of a request whose keys or queries reach the limit.
constexpr size_t kRequestSlackBytes = size_t{64} << 10;
constexpr size_t kBufferBytesMin = 4 * kLookupValueBytesMax;
constexpr absl::Duration kStoreWaitMax = absl::Seconds(10);

uint32_t StoreIdOf(const ReplicaOptions& options, const std::string& url) {
  std::string indexes;
  for (const auto& [table, similarity] : options.approximate) {
    absl::StrAppend(&indexes, table, ":", static_cast<int>(similarity), ",");
  }
  return (Crc32c(url.data(), url.size()) & kStoreUrlBits) |
         (Crc32c(indexes.data(), indexes.size()) & kApproximateBits) |
         (options.row_format == "int8" ? kInt8RowsBit : 0);
}

GroupMember MemberOf(const ReplicaOptions& options, const std::string& url) {
  return {.model = options.model,
          .alias = options.version == 0 ? options.alias : "",
          .store_id = StoreIdOf(options, url),
          .shards = options.shards,
          .number = options.replica};
}

// A full queue must fit in its budget, even with twice as many forwarded
// requests.
WorkQueue::Options QueueOptions(const char* work, size_t running_max,
                                size_t budget_bytes) {
  const size_t requests_max = budget_bytes / kRequestBytesMin;
  const size_t running = std::clamp<size_t>(requests_max / 2, 1, running_max);
  return {
      .work = work,
      .running_max = running,
      .waiting_max = std::min<size_t>((requests_max - running) * 2 / 5, 1024)};
}

WorkQueue::Options LookupQueueOptions(size_t running_max, size_t budget_bytes) {
  WorkQueue::Options options =
      QueueOptions("lookups", running_max, budget_bytes);
  options.peers_first = true;
  return options;
}

WorkQueue::Options LoopQueueOptions(size_t loops, size_t budget_bytes) {
  WorkQueue::Options options = LookupQueueOptions(loops, budget_bytes);
  options.running_max = loops;  // even in a small budget; see StepQueue
  return options;
}

// Half of the memory for scores is for bodies, and half for running requests.
WorkQueue::Options ScoreQueueOptions(const ReplicaOptions& options) {
  constexpr size_t kTurnBytes = size_t{16} << 20;  // 128 for each of kValuesMax
  constexpr size_t kWaitingMax = 256;
  // Extra turns use the processors while others wait for the disk or for peers.
  return {.work = "requests for scores",
          .running_max =
              std::clamp<size_t>(options.request_bytes_max / 2 / kTurnBytes, 1,
                                 size_t{4} * options.cpus),
          .waiting_max = kWaitingMax};
}

}  // namespace

struct Replica::Parts {
  Parts(const ReplicaOptions& options, StoreInterrupter store_interrupter,
        std::unique_ptr<BlobStore> store)
      : interrupter(std::move(store_interrupter)),
        registry(std::move(store)),
        member(MemberOf(options, registry.store().url())),
        budgets{.lookup_bytes = options.request_bytes_max / 3,
                .search_bytes = options.request_bytes_max / 6},
        backlog(clock),
        loop_queue(LoopQueueOptions(options.cpus, budgets.lookup_bytes), clock),
        disk_queue(LookupQueueOptions(size_t{2} * options.cpus + 2,
                                      budgets.lookup_bytes),
                   clock),
        // One spare turn lets a short search pass long ones.
        search_queue(
            QueueOptions("searches", options.cpus + 1, budgets.search_bytes),
            clock),
        score_queue(ScoreQueueOptions(options), clock),
        peer_watch(member, options.peers, options.tls),
        peers(options.peers, options.replica,
              {options.replica % options.shards, options.shards}, options.tls),
        loader(registry,
               {.model = options.model,
                .sharding = peers.sharding(),
                .approximate = options.approximate,
                .memory_bytes_max = options.row_bytes_max,
                .data_dir = options.data_dir,
                .read_threads = options.read_threads,
                .int8_rows = options.row_format == "int8",
                .scores = !options.http_listen.empty()},
               metrics),
        pool(loader, options.grace, clock, metrics),
        widths(registry, options.model),
        follower(
            registry, pool, peer_watch,
            {.reference = options.version == 0 ? options.alias
                                               : absl::StrCat(options.version),
             .poll_interval = options.poll_interval},
            clock, metrics),
        service(MakeService({.self = member,
                             .budgets = budgets,
                             .health = [this] { return CheckHealth(); },
                             .backlog = backlog,
                             .loop_queue = loop_queue,
                             .disk_queue = disk_queue,
                             .search_queue = search_queue,
                             .loader = loader,
                             .pool = pool,
                             .widths = widths,
                             .peers = peers,
                             .follower = follower,
                             .clock = clock,
                             .metrics = metrics})) {}

  absl::Status StartServer(const ReplicaOptions& options) {
    PARAMO_ASSIGN_OR_RETURN(const Address listen, ParseAddress(options.listen));
    const rpc::Server::Options settings = {
        .listen = listen,
        .threads = options.cpus,
        .service = service,
        .request_bytes_max = kRequestBytesMax + kRequestSlackBytes,
        .buffer_bytes_max =
            std::max(kBufferBytesMin, options.request_bytes_max / 4),
        .connection_age_max = options.max_connection_age,
        .tls = options.tls,
        .users = options.users};
    PARAMO_ASSIGN_OR_RETURN(server, rpc::Server::Start(settings, metrics));
    address = Address{listen.host, server->port()}.ToString();
    return absl::OkStatus();
  }

  absl::Status StartScoring(const ReplicaOptions& options) {
    if (options.http_listen.empty()) return absl::OkStatus();
    PARAMO_ASSIGN_OR_RETURN(const Address listen,
                            ParseAddress(options.http_listen));
    scores = std::make_unique<ScoreService>(ScoreService::Options{
        .model = options.model,
        .access = server->access(),
        .needs_loopback_host = !options.tls && !options.users.everyone,
        .readiness = [this] { return CheckReady(); },
        .default_timeout = options.score_timeout,
        .queue = score_queue,
        .pool = pool,
        .peers = peers,
        .clock = clock,
        .metrics = metrics});
    const RestOptions settings = {
        .handler = std::bind_front(&ScoreService::Answer, scores.get()),
        .body_bytes_max = scoring::kBodyBytesMax,
        .bodies_bytes_max = options.request_bytes_max / 2,
        .connection_age_max = options.max_connection_age,
        .tls = options.tls,
        .users = options.users};
    PARAMO_ASSIGN_OR_RETURN(rest, RestServer::Start(listen, settings, metrics));
    rest_address = Address{listen.host, rest->port()}.ToString();
    return absl::OkStatus();
  }

  absl::Status StartHttp(const ReplicaOptions& options) {
    PARAMO_ASSIGN_OR_RETURN(const Address listen,
                            ParseAddress(options.metrics_listen));
    MetricsHttp::Options settings;
    settings.host = listen.host == "localhost" ? "127.0.0.1" : listen.host;
    settings.port = listen.port;
    settings.registry = &metrics;
    settings.health = [this] { return CheckHealth(); };
    settings.probes["/livez"] = absl::OkStatus;
    settings.probes["/startupz"] = absl::OkStatus;
    settings.probes["/readyz"] = [this] { return CheckReady(); };
    PARAMO_ASSIGN_OR_RETURN(http, MetricsHttp::Start(std::move(settings)));
    metrics_address = Address{listen.host, http->port()}.ToString();
    return absl::OkStatus();
  }

  absl::Status CheckHealth() const {
    // The follower cannot report this while it waits for the store.
    if (interrupter.LongestWait() > kStoreWaitMax) {
      return absl::UnavailableError(
          absl::StrCat(registry.store().url(), " has not responded for over ",
                       absl::FormatDuration(kStoreWaitMax)));
    }
    PARAMO_RETURN_IF_ERROR(follower.problem());
    PARAMO_RETURN_IF_ERROR(backlog.CheckLoad());
    PARAMO_RETURN_IF_ERROR(loop_queue.CheckLoad());
    PARAMO_RETURN_IF_ERROR(disk_queue.CheckLoad());
    PARAMO_RETURN_IF_ERROR(score_queue.CheckLoad());
    return search_queue.CheckLoad();
  }

  double VersionAgeSeconds() const {
    const VersionPtr current = pool.current();
    if (current == nullptr) return 0;
    return std::max(0.0,
                    absl::ToDoubleSeconds(absl::Now() - current->created_at));
  }

  // Readiness ignores later problems. Those of the store or of another shard
  // affect all copies, which should go on answering what they can.
  absl::Status CheckReady() {
    const absl::Status problem = CheckHealth();
    const MutexLock lock(mu);
    if (phase == Phase::kReady) return absl::OkStatus();
    if (phase == Phase::kDraining) return absl::UnavailableError("stopping");
    return problem.ok() || pool.current() != nullptr
               ? absl::UnavailableError("starting")
               : problem;
  }

  enum class Phase { kStarting, kReady, kDraining };
  void AdvanceTo(Phase next) {
    const MutexLock lock(mu);
    if (next <= phase) return;
    phase = next;
    server->SetServing(phase == Phase::kReady);
  }

  Mutex mu;
  Phase phase ABSL_GUARDED_BY(mu) = Phase::kStarting;

  // Each part may use those above it.
  const SteadyClock clock{};
  MetricsRegistry metrics;
  const StoreInterrupter interrupter;
  const versions::Registry registry;
  const GroupMember member;
  const RequestBudgets budgets;
  Backlog backlog;
  WorkQueue loop_queue;
  WorkQueue disk_queue;
  WorkQueue search_queue;
  WorkQueue score_queue;
  PeerWatch peer_watch;
  Peers peers;
  VersionLoader loader;
  VersionPool pool;
  WidthHistory widths;
  Follower follower;
  const rpc::Service service;
  const MetricsRegistry::Token healthy = metrics.AddGaugeFunction(
      "paramo_serve_healthy", "0 while /healthz names a problem.", {},
      [this] { return CheckHealth().ok() ? 1.0 : 0.0; });
  const MetricsRegistry::Token version_age = metrics.AddGaugeFunction(
      "paramo_serve_version_age_seconds",
      "Time since the current version was taken from training, or 0.", {},
      [this] { return VersionAgeSeconds(); });
  std::unique_ptr<rpc::Server> server;
  std::unique_ptr<MetricsHttp> http;
  std::unique_ptr<ScoreService> scores;
  std::unique_ptr<RestServer> rest;
  std::string address;
  std::string rest_address;
  std::string metrics_address;
};

absl::StatusOr<std::unique_ptr<Replica>> Replica::Start(
    const ReplicaOptions& options) {
  PARAMO_ASSIGN_OR_RETURN(
      const std::string url,
      versions::Registry::UrlOf(options.store, options.model));
  const StoreInterrupter interrupter;
  PARAMO_ASSIGN_OR_RETURN(
      auto store, interrupter.Open([url] { return OpenBlobStore(url); }));
  auto parts = std::make_unique<Parts>(options, interrupter, std::move(store));
  PARAMO_RETURN_IF_ERROR(parts->StartServer(options));
  PARAMO_RETURN_IF_ERROR(parts->StartHttp(options));
  PARAMO_RETURN_IF_ERROR(parts->StartScoring(options));
  parts->follower.Start([self = parts.get()] {
    self->widths.MarkOutdated();
    self->AdvanceTo(Parts::Phase::kReady);
  });
  return std::unique_ptr<Replica>(new Replica(std::move(parts)));
}

Replica::Replica(std::unique_ptr<Parts> parts) : parts_(std::move(parts)) {}

Replica::~Replica() {
  Drain();
  parts_->rest.reset();
  parts_->server->Shutdown(kShutdownGrace);
  parts_->interrupter.Interrupt(absl::Seconds(1));
  parts_->follower.Stop();
}

const std::string& Replica::address() const { return parts_->address; }

const std::string& Replica::metrics_address() const {
  return parts_->metrics_address;
}

const std::string& Replica::http_address() const {
  return parts_->rest_address;
}

absl::Status Replica::CheckReady() const { return parts_->CheckReady(); }

void Replica::Drain() {
  parts_->AdvanceTo(Parts::Phase::kDraining);
  if (parts_->rest != nullptr) parts_->rest->Drain();
}

}  // namespace paramo::serving
