// paramo-coordinator: the process. Options in, signals out.
#include <unistd.h>

#include <cstdio>

#include "absl/strings/str_cat.h"
#include "absl/time/time.h"
#include "common/base/build.h"
#include "common/base/cpu.h"
#include "common/base/daemon.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/parent_watch.h"
#include "common/base/status.h"
#include "common/blob/store_locations.h"
#include "common/config/config.h"
#include "common/config/paths.h"
#include "common/tls/flags.h"
#include "common/transport/server/insecure.h"
#include "common/transport/tune.h"
#include "common/update/rule.h"
#include "server/coordinator/coordinator.h"
#include "server/coordinator/preflight.h"
#include "server/coordinator/time_flags.h"

namespace paramo {
namespace {

// A stop that takes longer is stuck; the parent is gone, so nobody else ends
// it.
constexpr absl::Duration kStopGrace = absl::Seconds(10);

struct Flags {
  CoordinatorOptions coordinator;
  std::string store = "embedded";
  std::string ready_file;
  std::string log_level = "info";
  int parent_fd = -1;
};

std::optional<int> ParseFlags(int argc, char** argv, Flags& flags) {
  CoordinatorOptions& options = flags.coordinator;
  Config config("paramo-coordinator",
                "manages a cluster's servers, shards, tables and jobs");
  config.Address("listen", options.listen,
                 "the address to listen on; port 0 picks a free port");
  config
      .Text("advertise", options.advertise,
            "the address that others use, if not --listen")
      .Unit("HOST:PORT");
  config
      .Text("store", flags.store,
            "keep the cluster's state in --data-dir, or in etcd to "
            "run several coordinators")
      .Unit("embedded|etcd://HOST:PORT,...");
  config
      .Text("data-dir", options.data_dir, "the directory of the embedded store")
      .Unit("DIR");
  config
      .Text("cluster-name", options.cluster_name,
            "with etcd, use the key prefix /paramo/NAME/")
      .Rare();
  config
      .Duration("leader-lease", options.leader_lease,
                {absl::Seconds(2), absl::Seconds(60)},
                "with etcd, replace the leader after this much silence")
      .Rare();
  config
      .Duration(
          "etcd-history", options.etcd_history, {},
          "compact etcd's history beyond this age; 0s disables compaction")
      .Rare();
  DeclareEtcdSecurity(config, options.etcd_security);
  config.Int(
      "servers", options.servers_expected,
      {1, static_cast<int64_t>(kServersMax)},
      "wait for this many servers before placing shards; more can join later");
  config.Int("replicas", options.replicas, {0, 7},
             "replicas of each shard; 0 keeps the number, but raises "
             "1 to 2 once two servers have room");
  config
      .Duration("balance-after", options.balance_after,
                {absl::ZeroDuration(), absl::Hours(24)},
                "rebalance replicas and primaries once all shards have been "
                "fully replicated for this long; 0s disables rebalancing")
      .Rare();
  config
      .Switch("recover-after-power-loss", options.recover_after_power_loss,
              "recover an offline shard once all its in-sync replicas are back "
              "with undamaged files, and accept the loss of unsynced pushes")
      .Rare();
  config
      .Int("erased-keys-limit", options.erased_keys_max, {1, 1'000'000'000},
           "the most keys that are recorded as erased from one table")
      .Rare();
  DeclareTimeFlags(config, options);
  config.Int(
      "shards", options.shards, {0, kShardsMax},
      "a new cluster's shards, a power of two; 0 means 4 per server, and at "
      "least 64");
  config
      .Text("metrics-listen", options.metrics_listen,
            "serve Prometheus metrics at this address")
      .Unit("HOST:PORT");
  config
      .Text("dashboard-listen", options.dashboard_listen,
            "serve the dashboard at this address")
      .Unit("HOST:PORT");
  config
      .Text("dashboard-password-file", options.dashboard_password_file,
            "a file with the dashboard's password; required on a non-loopback "
            "address")
      .Unit("FILE")
      .Rare();
  config
      .Int("connections-per-peer", options.connections_per_peer_max,
           {1, static_cast<int64_t>(kConnectionsMax)},
           "the most connections from one address")
      .Rare();
  tls::DeclareDirectory(config, options.tls);
  DeclareStoreLocations(config, options.snapshot_locations);
  DeclareAllowedUsers(config, options.users);
  config
      .Switch("insecure-etcd", options.insecure_etcd,
              "with --tls-dir, allow plaintext to etcd on other hosts")
      .Rare();
  config
      .Switch("insecure-dashboard", options.insecure_dashboard,
              "with --tls-dir, offer the dashboard to other hosts, whose "
              "passwords then travel over plain HTTP")
      .Rare();
  config
      .Switch("reflection", options.reflection,
              "enable gRPC reflection, for tools such as grpcurl")
      .Rare();
  config.Choice("log-level", flags.log_level,
                {"debug", "info", "warning", "error"},
                "the lowest level to log");
  config
      .Text("ready-file", flags.ready_file,
            "write the addresses to this file when ready")
      .FlagOnly()
      .Unit("FILE")
      .Rare();
  config
      .Int("parent-fd", flags.parent_fd, {-1, 1 << 20},
           "stop when this pipe ends")
      .FlagOnly()
      .Hidden();
  config.Check([&flags]() -> absl::Status {
    PARAMO_RETURN_IF_ERROR(ParseStore(flags.store, flags.coordinator.etcd));
    PARAMO_RETURN_IF_ERROR(CheckPlaintextBesideTls(flags.coordinator));
    if (flags.coordinator.advertise.empty()) return absl::OkStatus();
    return ParseHostPort(flags.coordinator.advertise).status();
  });
  config.Preflight([&flags]() -> absl::Status {
    PARAMO_RETURN_IF_ERROR(PreflightCoordinator(flags.coordinator));
    return CheckCanWriteFile("--ready-file", flags.ready_file);
  });
  config.Example("paramo-coordinator --data-dir /var/lib/paramo --servers 3");
  config.Example("paramo-coordinator --store etcd://e1:2379,e2:2379,e3:2379");
  return config.ParseMain(argc, argv);
}

// The coordinator itself knows no rules; this asks the ones of this build.
absl::StatusOr<CheckedRule> CheckRule(
    absl::string_view name, const std::map<std::string, double>& params) {
  absl::StatusOr<std::unique_ptr<Rule>> rule = MakeRule(name, params);
  if (!rule.ok()) return rule.status();
  CheckedRule checked;
  checked.slots = (*rule)->info().SlotsText();
  for (const RuleParam& param : (*rule)->info().params) {
    auto given = params.find(param.name);
    checked.params[param.name] =
        given == params.end() ? param.default_value : given->second;
  }
  return checked;
}

absl::Status Announce(const Coordinator& coordinator,
                      const std::string& ready_file) {
  std::string text = absl::StrCat("listening on ", coordinator.address(), "\n");
  if (!coordinator.metrics_address().empty()) {
    absl::StrAppend(&text, "metrics on ", coordinator.metrics_address(), "\n");
  }
  const std::string dashboard = coordinator.dashboard_address();
  if (!dashboard.empty()) {
    absl::StrAppend(&text, "dashboard on http://", dashboard, "/\n");
  }
  std::fputs(text.c_str(), stdout);
  std::fflush(stdout);
  if (ready_file.empty()) return absl::OkStatus();
  return WriteReadyFile(ready_file, {{"address", coordinator.address()},
                                     {"metrics", coordinator.metrics_address()},
                                     {"dashboard", dashboard}});
}

int Run(int argc, char** argv) {
  Flags flags;
  if (std::optional<int> exit = ParseFlags(argc, argv, flags)) return *exit;
  LogLevel level = LogLevel::kInfo;
  ParseLogLevel(flags.log_level, level);
  SetLog(level, "coordinator");
  if (absl::Status cpu = CheckCpu(); !cpu.ok()) {
    LogError("%s", cpu.message());
    return kExitFailure;
  }

  StopSignal stop;
  ParentWatch parent(flags.parent_fd, kStopGrace, [&stop] { stop.Request(); });
  InsecureWarning warning(flags.coordinator.tls != nullptr
                              ? std::vector<std::string>()
                              : std::vector{flags.coordinator.listen,
                                            flags.coordinator.metrics_listen});

  flags.coordinator.rule_check = CheckRule;
  flags.coordinator.on_failed = [&stop](const absl::Status& why) {
    stop.Request(why);
  };
  auto coordinator = Coordinator::Start(flags.coordinator);
  absl::Status status = coordinator.status();
  if (status.ok()) status = Announce(**coordinator, flags.ready_file);
  if (!status.ok()) {
    LogError("cannot start: %s", ToString(status));
    return kExitFailure;
  }
  LogInfo("%s serves on %s", kBuild, (*coordinator)->address());
  absl::Status why = stop.Wait();
  LogInfo("stopping");
  coordinator->reset();
  if (!flags.ready_file.empty()) ::unlink(flags.ready_file.c_str());
  return why.ok() ? kExitOk : kExitFailure;
}

}  // namespace
}  // namespace paramo

int main(int argc, char** argv) {
  paramo::TuneProcess();
  return paramo::Run(argc, argv);
}
