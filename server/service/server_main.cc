// paramo-server: holds shards of parameters, serves pulls and pushes.
#include <csignal>
#include <cstdio>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "common/base/cpu.h"
#include "common/base/daemon.h"
#include "common/base/log.h"
#include "common/base/parent_watch.h"
#include "common/base/resources.h"
#include "common/base/status.h"
#include "common/blob/store_locations.h"
#include "common/config/config.h"
#include "common/config/memory_limit.h"
#include "common/config/paths.h"
#include "common/config/value.h"
#include "common/tls/flags.h"
#include "common/transport/address.h"
#include "common/transport/server/advertise.h"
#include "common/transport/server/insecure.h"
#include "common/transport/tune.h"
#include "server/service/server.h"
#include "server/service/storage/derived_sizes.h"
#include "server/store/disk/data_dir.h"

namespace paramo {
namespace {

// The log's buffer alone may take 64 MiB.
constexpr int64_t kSmallestDiskLimit = int64_t{256} << 20;

struct Options {
  ServerOptions server;
  std::vector<std::string> address;
  std::string ready_file;
  std::string log_level = "info";
  std::string shm = "on";
  absl::Duration handover_timeout = absl::Seconds(5);
  // By default, a server that is past its restart grace is not awaited.
  Await await = Await::kReturning;
  int parent_fd = -1;
};

void DeclareResources(Config& config, ServerOptions& server) {
  const auto size = [&](const char* name, uint64_t& bytes, IntRange range,
                        const char* help) -> Setting& {
    Setting& setting = config.Size(name, bytes, range, help);
    setting.value = "derived";  // for --show-config
    return setting.Default("from --memory-limit");
  };
  server.threads = WithDerivedSizes({}).threads;
  config.Int("threads", server.threads, {1, 256},
             "threads that handle requests, which also sizes the other pools; "
             "the default is the number of CPUs, up to 32");
  size("memory-limit", server.memory_limit, {kMemoryLimitMin},
       "memory to use; rows that do not fit are evicted to disk")
      .Default("from cgroup, rlimits and RAM");
  config.Check([&server] {
    return CheckMemoryLimit(server.memory_limit, ContainerMemory());
  });
  config
      .Size("disk-limit", server.disk_limit, {kSmallestDiskLimit},
            "disk space to use; at this size the disk counts as full")
      .Default("unlimited")
      .value = "unlimited";  // for --show-config
  size("held-bytes", server.held_bytes_max, {1 << 20},
       "memory for requests; further ones are refused")
      .Rare();
  size("reply-bytes", server.reply_bytes_max, {1 << 20},
       "memory for replies, mainly those of waiting pulls")
      .Rare();
  size("receive-bytes", server.receive_bytes_max, {2 * kMessageBytesMax},
       "memory for partly received messages; above it, gRPC cancels calls")
      .Rare();
  size("log-buffer-bytes", server.log_buffer_bytes,
       {kMessageBytesMax, kLogBufferBytesMax},
       "memory for log records that are not yet on disk")
      .Rare();
  size("log-segment-bytes", server.log_segment_bytes, {kLogSegmentBytesMin},
       "the size of a log file; four spare files are kept")
      .Rare();
  config.Duration("replay-time", server.replay_time,
                  {absl::Seconds(1), absl::Hours(1)},
                  "limit for replaying the log after a crash; more allows "
                  "faster pushes");
  size("flush-log-bytes", server.flush_log_bytes, {1},
       "fixed amount of unflushed log at which rows are flushed continuously; "
       "overrides --replay-time")
      .Default("from --replay-time")
      .Rare();
}

void DeclarePlacement(Config& config, Options& options) {
  config
      .Text("zone", options.server.zone,
            "the failure zone; replicas prefer different zones")
      .Unit("NAME");
  config
      .Text("host-id", options.server.host_id,
            "identifies the machine, if containers hide it; replicas prefer "
            "different hosts")
      .Unit("NAME")
      .Default("the kernel's boot id")
      .Rare();
  config
      .Text("name", options.server.name,
            "a unique name; a new server replaces a lost one of the same name")
      .Unit("NAME");
  const Setting& handover =
      config
          .Duration(
              "handover-timeout", options.handover_timeout, {},
              "at SIGTERM, serve for up to this long while others take over")
          .Rare();
  config.Check([&options, &handover] {
    if (handover.given) options.await = Await::kAnybody;
    return absl::OkStatus();
  });
}

void Declare(Config& config, Options& options) {
  ServerOptions& server = options.server;
  config.Addresses("coordinator", server.coordinators,
                   "the coordinators' addresses; default $PARAMO_ADDRESS");
  config
      .Addresses("address", options.address,
                 "an alias of --coordinator, so that PARAMO_ADDRESS also works "
                 "for servers")
      .Rare();
  config
      .Text("data-dir", server.data_dir,
            "the directory for this server's data (required)")
      .Unit("DIR");
  config.Address("listen", server.listen,
                 "the address to listen on; port 0 picks a free port");
  config
      .Text("advertise", server.advertise,
            "the address that others use, if not --listen")
      .Unit("HOST:PORT");
  config.Address("metrics-listen", server.metrics_listen,
                 "serve Prometheus metrics at this address");
  DeclarePlacement(config, options);
  DeclareResources(config, server);
  config
      .Int("connections-per-peer", server.connections_per_peer_max,
           {1, static_cast<int64_t>(kConnectionsMax)},
           "the most connections from one address")
      .Rare();
  config
      .Choice("shm", options.shm, {"on", "off"},
              "use shared memory with local clients of the same user")
      .Rare();
  config
      .Size("spill-bytes", server.spill_bytes,
            {0, static_cast<int64_t>(kSpillBytesMax)},
            "disk space for the pushes of open rounds")
      .Rare();
  const Setting& interval =
      config.Duration("flush-interval", server.flush_interval, {},
                      "flush a changed row after this long; if unset, tables "
                      "that flush slowly wait longer");
  config
      .Duration(
          "scrub-interval", server.scrub_interval, {},
          "verify all row files once in this period; 0s disables verification")
      .Rare();
  config
      .Switch("direct-reads", server.direct_reads,
              "read all stored rows without the page cache")
      .Rare();
  server.register_timeout = absl::InfiniteDuration();
  config
      .Duration("register-timeout", server.register_timeout, {},
                "exit if no coordinator accepts this server within this time "
                "after its start")
      .Default("unlimited")
      .Rare()
      .value = "unlimited";  // for --show-config
  config
      .Switch("keep-log", server.keep_log,
              "never truncate the log, so that tests can replay it")
      .Hidden();
  config
      .Switch("reflection", server.reflection,
              "enable gRPC reflection, for tools such as grpcurl")
      .Rare();
  tls::DeclareDirectory(config, server.tls);
  DeclareStoreLocations(config, server.snapshot_locations);
  DeclareAllowedUsers(config, server.users);
  config.Choice("log-level", options.log_level,
                {"debug", "info", "warning", "error"},
                "the lowest level to log");
  config
      .Text("ready-file", options.ready_file,
            "write the addresses to this file when ready")
      .Unit("FILE");
  config
      .Int("parent-fd", options.parent_fd, {-1, 1 << 20},
           "stop when this pipe ends")
      .FlagOnly()
      .Hidden();
  config.Check([&options, &interval]() -> absl::Status {
    options.server.flush_interval_is_fixed = interval.given;
    if (options.server.data_dir.empty()) {
      return absl::InvalidArgumentError(
          "--data-dir is required, for example --data-dir /var/lib/paramo");
    }
    if (options.server.coordinators.empty()) {
      options.server.coordinators = options.address;
    }
    if (options.server.coordinators.empty()) {
      return absl::InvalidArgumentError(
          "--coordinator is required (or PARAMO_ADDRESS), for example "
          "--coordinator 127.0.0.1:7700");
    }
    if (options.server.tls != nullptr) return absl::OkStatus();
    PARAMO_RETURN_IF_ERROR(
        CheckListen(options.server.listen, options.server.users.everyone));
    return CheckListen(options.server.metrics_listen,
                       options.server.users.everyone);
  });
  config.Example(
      "paramo-server --coordinator 127.0.0.1:7700 --data-dir /tmp/server-1");
}

absl::Status Preflight(const Options& options) {
  const ServerOptions& server = options.server;
  PARAMO_RETURN_IF_ERROR(CheckCanMakeDirectory("--data-dir", server.data_dir));
  PARAMO_RETURN_IF_ERROR(CheckNotForeign(server.data_dir));
  if (!server.advertise.empty()) {
    PARAMO_RETURN_IF_ERROR(
        ChooseAdvertisedAddress(server.advertise, {}, {}).status());
  }
  return CheckCanWriteFile("--ready-file", options.ready_file);
}

// Waits up to `timeout` for the first cluster state. Returns false if the
// process is told to stop first.
bool AwaitFirstState(Server& server, absl::Duration timeout,
                     const StopSignal& stop) {
  constexpr absl::Duration kStep = absl::Milliseconds(100);
  while (timeout > absl::ZeroDuration() && !server.WaitUntilReady(kStep)) {
    if (stop.requested()) return false;
    timeout -= kStep;
  }
  return true;
}

// StopSignal blocks the signal and never consumes it.
bool IsInterrupted() {
  sigset_t pending;
  return sigpending(&pending) == 0 && sigismember(&pending, SIGINT) == 1;
}

// Runs one server. Returns the exit status, or nullopt if another one is to
// start on the same directory.
std::optional<int> Serve(Options& options) {
  StopSignal stop;
  ParentWatch parent(options.parent_fd, kServerStopMax,
                     [&stop] { stop.Request(); });
  InsecureWarning warning(
      options.server.tls != nullptr
          ? std::vector<std::string>()
          : std::vector{options.server.listen, options.server.metrics_listen});
  options.server.cancelled = [&stop] { return stop.requested(); };
  auto server = Server::Start(options.server, [&stop](absl::Status why) {
    stop.Request(std::move(why));
  });
  if (absl::IsCancelled(server.status()) && stop.requested()) {
    const absl::Status why = stop.Wait();
    if (!why.ok()) LogError("%s", ToString(why));
    LogInfo("stopped before registering with the coordinator");
    return why.ok() ? kExitOk : kExitFailure;
  }
  if (!server.ok()) {
    LogError("cannot start: %s", ToString(server.status()));
    return kExitFailure;
  }
  LogInfo("serving on %s, metrics on %s, data in %s", (*server)->address(),
          (*server)->metrics_address(), options.server.data_dir);
  std::printf("listening on %s\n", (*server)->address().c_str());
  std::fflush(stdout);
  if (!options.ready_file.empty() &&
      AwaitFirstState(**server, options.server.register_timeout, stop)) {
    absl::Status ready = WriteReadyFile(
        options.ready_file, {{"address", (*server)->address()},
                             {"metrics", (*server)->metrics_address()}});
    if (!ready.ok()) stop.Request(ready);
  }

  absl::Status why = stop.Wait();
  const bool restarts = IsRestartError(why);
  if (!why.ok() && !restarts) LogError("%s", ToString(why));
  LogInfo("%s", restarts ? "restarting to repair the store" : "stopping");
  if (why.ok() || restarts) {
    (*server)->HandOver(options.handover_timeout, [&] {
      return restarts || IsInterrupted() ? Await::kNobody : options.await;
    });
  }
  absl::Status stopped = (*server)->Stop();
  if (!stopped.ok()) LogError("%s", ToString(stopped));
  if (restarts) return std::nullopt;
  return why.ok() && stopped.ok() ? kExitOk : kExitFailure;
}

int Main(int argc, char** argv) {
  Options options;
  Config config("paramo-server",
                "stores shards of tables, and serves pulls and pushes");
  Declare(config, options);
  config.Preflight([&options] { return Preflight(options); });
  if (auto exit_status = config.ParseMain(argc, argv)) return *exit_status;
  if (absl::Status cpu = CheckCpu(); !cpu.ok()) {
    std::fprintf(stderr, "paramo-server: %s\n", ToString(cpu).c_str());
    return kExitFailure;
  }
  LogLevel level = LogLevel::kInfo;
  ParseLogLevel(options.log_level, level);
  SetLog(level, "server");
  TuneProcess();
  options.server = WithDerivedSizes(options.server);
  LimitAllocator(options.server.memory_limit);
  PollOwnConnections();
  options.server.shm = options.shm == "on";

  for (;;) {
    if (const std::optional<int> status = Serve(options)) return *status;
  }
}

}  // namespace
}  // namespace paramo

int main(int argc, char** argv) { return paramo::Main(argc, argv); }
