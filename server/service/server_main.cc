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
#include "common/base/status.h"
#include "common/blob/store_locations.h"
#include "common/config/config.h"
#include "common/config/value.h"
#include "common/tls/flags.h"
#include "common/transport/address.h"
#include "common/transport/server/insecure.h"
#include "common/transport/tune.h"
#include "server/service/server.h"
#include "server/service/storage/memory_plan.h"

namespace paramo {
namespace {

struct Options {
  ServerOptions server;
  std::vector<std::string> address;
  std::string ready_file;
  std::string log_level = "info";
  std::string shm = "on";
  absl::Duration handover_timeout = absl::Seconds(5);
  // By default, stopping a cluster one server at a time does not wait.
  Await await = Await::kReturning;
  bool insecure_listen = false;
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
             "threads that read requests and run shards; one per CPU if unset");
  size("memory-limit", server.memory_limit, {kMemoryLimitMin},
       "memory to use; rows that do not fit are evicted to disk")
      .Default("from cgroup, rlimits and RAM");
  size("held-bytes", server.held_bytes_max, {1 << 20},
       "requests in memory at most; beyond it they are refused");
  size("reply-bytes", server.reply_bytes_max, {1 << 20},
       "replies in memory at most, those of waiting pulls above all")
      .Rare();
  size("receive-bytes", server.receive_bytes_max, {2 * kMessageBytesMax},
       "messages that are arriving at most; beyond it gRPC ends calls")
      .Rare();
  size("log-buffer-bytes", server.log_buffer_bytes,
       {kMessageBytesMax, kLogBufferBytesMax},
       "records at most that wait for the disk")
      .Rare();
  size("log-segment-bytes", server.log_segment_bytes, {kLogSegmentBytesMin},
       "one file of the log; four more are kept for new ones")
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
  config.Text("zone", options.server.zone, "replicas avoid sharing a zone")
      .Unit("NAME");
  config
      .Text("name", options.server.name,
            "unique name; an empty server replaces a lost one of the same name")
      .Unit("NAME")
      .Rare();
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
                   "where the coordinator is (required)");
  config.Addresses("address", options.address,
                   "the same, by the name that it has for clients and tools");
  config.Text("data-dir", server.data_dir, "rows and identity (required)")
      .Unit("DIR");
  config.Address("listen", server.listen,
                 "serve here; port 0 takes a free one");
  config
      .Text("advertise", server.advertise,
            "tell others this address instead of the one listened on")
      .Unit("HOST:PORT");
  config.Address("metrics-listen", server.metrics_listen,
                 "Prometheus page here");
  DeclarePlacement(config, options);
  DeclareResources(config, server);
  config
      .Int("connections-per-peer", server.connections_per_peer_max,
           {1, static_cast<int64_t>(kConnectionsMax)},
           "connections that one address may have open")
      .Rare();
  config
      .Choice("shm", options.shm, {"on", "off"},
              "shared memory with clients of this user on this machine")
      .Rare();
  config
      .Text("tcp-congestion", server.tcp_congestion,
            "congestion control, as the kernel calls it; empty = its default")
      .Unit("NAME")
      .Rare();
  config
      .Size("spill-bytes", server.spill_bytes,
            {0, static_cast<int64_t>(kSpillBytesMax)},
            "disk at most for what open rounds hold")
      .Rare();
  const Setting& interval = config.Duration(
      "flush-interval", server.flush_interval, {},
      "storing begins when a changed row has waited this long; if unset, "
      "later for tables that take long to store");
  config
      .Duration("scrub-interval", server.scrub_interval, {},
                "time in which all row files are checked once; 0 = never")
      .Rare();
  config
      .Switch("direct-reads", server.direct_reads,
              "read stored rows without the page cache")
      .Rare();
  config
      .Duration("register-timeout", server.register_timeout, {},
                "how long to look for the coordinator at the start")
      .Rare();
  config
      .Switch("keep-log", server.keep_log,
              "never cut the log: whole histories, for proofs")
      .Rare();
  config.Switch("reflection", server.reflection, "serve gRPC reflection")
      .Rare();
  tls::DeclareDirectory(config, server.tls);
  DeclareStoreLocations(config, server.snapshot_locations);
  config.Switch("insecure-listen", options.insecure_listen,
                "allow non-loopback addresses without TLS");
  config.Choice("log-level", options.log_level,
                {"debug", "info", "warning", "error"}, "lines to write");
  config
      .Text("ready-file", options.ready_file,
            "write address= and metrics= here when ready")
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
        CheckListen(options.server.listen, options.insecure_listen));
    return CheckListen(options.server.metrics_listen, options.insecure_listen);
  });
  config.Example(
      "paramo-server --coordinator 127.0.0.1:7700 --data-dir /tmp/server-1");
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
                "holds shards of parameters; serves pulls and pushes");
  Declare(config, options);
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
