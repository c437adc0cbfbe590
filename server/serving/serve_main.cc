// paramo-serve: serves the published versions of a model.
#include <malloc.h>
#include <sys/prctl.h>

#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <string>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "absl/time/clock.h"
#include "client/loading/layer_reader.h"
#include "common/base/cpu.h"
#include "common/base/daemon.h"
#include "common/base/log.h"
#include "common/base/parent_watch.h"
#include "common/base/resources.h"
#include "common/base/status.h"
#include "common/config/config.h"
#include "common/config/memory_limit.h"
#include "common/config/paths.h"
#include "common/tls/flags.h"
#include "common/transport/server/insecure.h"
#include "common/transport/tune.h"
#include "common/versions/registry.h"
#include "server/serving/replica.h"

namespace paramo::serving {
namespace {

// The program, its threads, and the buffers of the loader.
constexpr uint64_t kFixedBytes = uint64_t{128} << 20;
constexpr int64_t kMemoryLimitMin = int64_t{256} << 20;
constexpr int64_t kShardsMax = 256;

struct Options {
  ReplicaOptions replica;
  uint64_t memory_limit = 0;
  std::vector<std::string> approximate;
  absl::Duration drain_time;
  std::string ready_file;
  std::string log_level = "info";
  int parent_fd = -1;
};

std::vector<std::string> ListenAddresses(const ReplicaOptions& replica) {
  std::vector<std::string> addresses = {replica.listen, replica.metrics_listen};
  if (!replica.http_listen.empty()) addresses.push_back(replica.http_listen);
  return addresses;
}

absl::Status ParseApproximate(Options& options) {
  for (absl::string_view name : options.approximate) {
    const bool cosine = absl::ConsumeSuffix(&name, ":cosine");
    if (!cosine) absl::ConsumeSuffix(&name, ":dot");
    const Similarity metric = cosine ? Similarity::kCosine : Similarity::kDot;
    if (name.empty() || name.find(':') != absl::string_view::npos ||
        !options.replica.approximate.emplace(name, metric).second) {
      return absl::InvalidArgumentError(absl::StrCat(
          "--approximate has `", Printable(name, 128),
          "`; name each table once, as TABLE, TABLE:dot or TABLE:cosine"));
    }
  }
  return absl::OkStatus();
}

void DeclareModel(Config& config, Options& options) {
  ReplicaOptions& replica = options.replica;
  config.Text("model", replica.model, "the model to serve (required)")
      .Unit("NAME");
  config
      .Text("store", replica.store,
            "the store in which it is published (required)")
      .Unit("URL");
  const Setting& alias =
      config.Text("alias", replica.alias, "the alias to follow, or `latest`")
          .Unit("NAME");
  config
      .Int("model-version", replica.version, {1},
           "serve this version instead of an alias")
      .Default("");
  config
      .Texts("approximate", options.approximate,
             "index these tables for top-k, as TABLE or TABLE:cosine")
      .Unit("TABLES");
  config.Choice("row-format", replica.row_format, {"stored", "int8"},
                "int8 keeps sparse rows in one byte per value");
  config
      .Duration("poll-interval", replica.poll_interval,
                {absl::Milliseconds(10), absl::Hours(1)},
                "time between reads of the alias")
      .Rare();
  config
      .Duration("grace", replica.grace, {absl::Seconds(1), absl::Hours(24)},
                "keep another version for this long after its last use")
      .Rare();
  config.Check([&]() -> absl::Status {
    if (replica.model.empty() || replica.store.empty()) {
      return absl::InvalidArgumentError(
          "--model and --store are required, for example --model shop --store "
          "s3://bucket/models");
    }
    if (alias.given && replica.version != 0) {
      return absl::InvalidArgumentError(
          "give either --alias or --model-version");
    }
    if (replica.alias != "latest") {
      PARAMO_RETURN_IF_ERROR(versions::CheckAlias(replica.alias));
    }
    PARAMO_RETURN_IF_ERROR(ParseApproximate(options));
    return versions::Registry::UrlOf(replica.store, replica.model).status();
  });
}

void DeclareGroup(Config& config, ReplicaOptions& replica) {
  config.Int("shards", replica.shards, {1, kShardsMax},
             "divide the rows into this many shards");
  config.Addresses("peers", replica.peers,
                   "all replicas; number i holds shard i modulo --shards");
  const Setting& position =
      config.Int("replica", replica.replica, {0},
                 "this replica's index in --peers, from 0");
  config.Check([&]() -> absl::Status {
    const size_t count = replica.peers.size();
    if (count == 0 && replica.shards == 1) return absl::OkStatus();
    if (count < replica.shards) {
      return absl::InvalidArgumentError(
          absl::StrCat("--shards ", replica.shards,
                       " needs at least as many --peers, but got ", count));
    }
    if (position.given && replica.replica < count) return absl::OkStatus();
    return absl::InvalidArgumentError(absl::StrCat(
        "--peers needs --replica, a number from 0 to ", count - 1));
  });
}

void DeclareProcess(Config& config, Options& options) {
  ReplicaOptions& replica = options.replica;
  config.Address("listen", replica.listen,
                 "the address to listen on; port 0 picks a free port");
  config.Address("http-listen", replica.http_listen,
                 "score examples over HTTP here (docs/serve/scoring.md)");
  config
      .Duration("score-timeout", replica.score_timeout,
                {absl::Milliseconds(1), absl::Hours(1)},
                "the deadline of a request for scores that states none")
      .Rare();
  config.Address("metrics-listen", replica.metrics_listen,
                 "serve metrics and health checks at this address");
  options.memory_limit = std::max<uint64_t>(AvailableMemory(), kMemoryLimitMin);
  config
      .Size("memory-limit", options.memory_limit, {kMemoryLimitMin},
            "memory to use; other rows are served from disk")
      .Default("from cgroup, rlimits and RAM");
  config.Check([&options] {
    // The default is never below the minimum, even in a smaller container.
    return CheckMemoryLimit(
        options.memory_limit,
        std::max<uint64_t>(ContainerMemory(), kMemoryLimitMin));
  });
  config.Text("data-dir", replica.data_dir, "the directory for rows on disk")
      .Unit("DIR")
      .Default("$TMPDIR or /var/tmp");
  config.Duration("drain-time", options.drain_time,
                  {absl::ZeroDuration(), absl::Hours(1)},
                  "at SIGTERM, serve this long while reporting not ready");
  config
      .Duration("max-connection-age", replica.max_connection_age,
                {absl::Milliseconds(100), absl::Hours(24 * 7)},
                "ask clients to reconnect after this long")
      .Rare();
  tls::DeclareDirectory(config, replica.tls);
  DeclareAllowedUsers(config, replica.users);
  config.Choice("log-level", options.log_level,
                {"debug", "info", "warning", "error"},
                "the lowest level to log");
  config
      .Text("ready-file", options.ready_file,
            "write the addresses to this file when ready")
      .Unit("FILE")
      .Rare();
  config
      .Int("parent-fd", options.parent_fd, {-1, 1 << 20},
           "stop when this pipe ends")
      .FlagOnly()
      .Hidden();
  config.Check([&]() -> absl::Status {
    const bool allowed = replica.users.everyone || replica.tls != nullptr;
    for (const std::string& address : ListenAddresses(replica)) {
      PARAMO_RETURN_IF_ERROR(CheckListen(address, allowed));
    }
    return absl::OkStatus();
  });
}

// A missing version is no error, because a replica waits for it.
absl::Status Preflight(const Options& options) {
  const ReplicaOptions& replica = options.replica;
  PARAMO_RETURN_IF_ERROR(CheckCanMakeDirectory("--data-dir", replica.data_dir));
  PARAMO_RETURN_IF_ERROR(CheckCanWriteFile("--ready-file", options.ready_file));
  PARAMO_ASSIGN_OR_RETURN(
      const auto registry,
      versions::Registry::Open(replica.store, replica.model));
  const auto version = registry.Resolve(
      replica.version == 0 ? replica.alias : absl::StrCat(replica.version));
  if (!absl::IsNotFound(version.status())) return version.status();
  std::fprintf(stderr, "paramo serve: warning: %s: %s\n",
               registry.store().url().c_str(),
               std::string(version.status().message()).c_str());
  return absl::OkStatus();
}

void PlanResources(uint64_t memory_limit, ReplicaOptions& replica) {
  replica.request_bytes_max =
      std::max(replica.request_bytes_max, memory_limit / 8);
  replica.cpus = AvailableCpus();
  // One per 512 MiB, even on few processors, because they wait for the store.
  replica.read_threads = std::clamp<uint64_t>(
      memory_limit >> 29, 1, std::min(2 * replica.cpus + 2, 16U));
  replica.row_bytes_max = memory_limit - kFixedBytes -
                          replica.request_bytes_max -
                          (replica.read_threads - 1) * kChunkReaderBytes;
  if (!replica.http_listen.empty()) {
    replica.row_bytes_max -=
        std::min(replica.row_bytes_max / 2, replica.request_bytes_max);
  }
  // Each arena keeps up to 64 MiB of free memory; allow one per GiB.
  mallopt(M_ARENA_MAX, std::clamp<int>(memory_limit >> 30, 1, 64));
  if (replica.data_dir.empty()) {
    // /tmp is often in memory.
    const char* tmpdir = std::getenv("TMPDIR");
    replica.data_dir = tmpdir != nullptr && *tmpdir != 0 ? tmpdir : "/var/tmp";
  }
}

// A burst on a sharded group leaves thousands of sleeping threads. Recent Linux
// kernels size a process's futex table by its processors, so waking one thread
// can then scan hundreds of others. Older kernels reject the call.
void EnlargeFutexTable() {
  constexpr int kFutexHash = 78;     // PR_FUTEX_HASH
  constexpr uint64_t kSetSlots = 1;  // PR_FUTEX_HASH_SET_SLOTS
  constexpr uint64_t kSlots = 16384;
  ::prctl(kFutexHash, kSetSlots, kSlots, 0UL, 0UL);
}

absl::Status Serve(const Options& options) {
  StopSignal stop;
  const ParentWatch parent(options.parent_fd,
                           options.drain_time + absl::Seconds(30),
                           [&stop] { stop.Request(); });
  const ReplicaOptions& settings = options.replica;
  const InsecureWarning warning(settings.tls != nullptr
                                    ? std::vector<std::string>()
                                    : ListenAddresses(settings));
  PARAMO_ASSIGN_OR_RETURN(const auto replica, Replica::Start(settings));
  LogInfo("serving on %s, metrics on %s", replica->address(),
          replica->metrics_address());
  std::printf("listening on %s\n", replica->address().c_str());
  std::vector<std::pair<std::string, std::string>> addresses = {
      {"address", replica->address()}, {"metrics", replica->metrics_address()}};
  if (const std::string& http = replica->http_address(); !http.empty()) {
    std::printf("scoring on %s\n", http.c_str());
    addresses.emplace_back("http", http);
  }
  std::fflush(stdout);
  while (!stop.requested() && !replica->CheckReady().ok()) {
    absl::SleepFor(absl::Milliseconds(20));
  }
  if (!options.ready_file.empty() && !stop.requested()) {
    PARAMO_RETURN_IF_ERROR(WriteReadyFile(options.ready_file, addresses));
  }
  PARAMO_RETURN_IF_ERROR(stop.Wait());
  LogInfo("stopping");
  replica->Drain();
  absl::SleepFor(options.drain_time);
  return absl::OkStatus();
}

int Main(int argc, char** argv) {
  Options options;
  Config config("paramo serve", "serves the published versions of a model");
  DeclareModel(config, options);
  DeclareGroup(config, options.replica);
  DeclareProcess(config, options);
  config.Preflight([&options] { return Preflight(options); });
  config.Example("paramo serve --model shop --store /srv/models");
  if (auto exit_status = config.ParseMain(argc, argv)) return *exit_status;
  LogLevel level = LogLevel::kInfo;
  ParseLogLevel(options.log_level, level);
  SetLog(level, "serve");
  TuneProcess();
  EnlargeFutexTable();
  PlanResources(options.memory_limit, options.replica);
  absl::Status status = CheckCpu();
  if (status.ok()) status = Serve(options);
  if (status.ok()) return kExitOk;
  LogError("%s", ToString(status));
  return kExitFailure;
}

}  // namespace
}  // namespace paramo::serving

int main(int argc, char** argv) { return paramo::serving::Main(argc, argv); }
