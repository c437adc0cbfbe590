// `paramo dev`: a cluster until Ctrl-C.
#include <signal.h>
#include <unistd.h>

#include <filesystem>
#include <memory>

#include "absl/strings/str_cat.h"
#include "client/cli/commands.h"
#include "client/cli/interrupt.h"
#include "client/cli/local/dev_directory.h"
#include "client/cli/local/local_cluster.h"
#include "client/cli/local/shell_word.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/parent_watch.h"
#include "common/base/status.h"
#include "common/config/paths.h"
#include "common/config/value.h"

namespace paramo::cli {
namespace {

// How often the children are looked at.
constexpr absl::Duration kCheckEvery = absl::Milliseconds(200);

// What the coordinator takes to stop, or to be killed, after the servers.
constexpr absl::Duration kParentGrace = absl::Seconds(15);

struct DevOptions {
  LocalClusterOptions cluster;
  std::string listen = "127.0.0.1:0";
  std::string output = "table";
  int parent_fd = -1;
};

// Another shell need not have this shell's PATH, so only the folders that every
// shell searches are left out.
std::string FormatExports(const LocalCluster& cluster) {
  std::string lines;
  if (const auto program = SiblingBinary("paramo"); program.ok()) {
    const std::string folder = std::filesystem::path(*program).parent_path();
    if (folder != "/usr/bin" && folder != "/usr/local/bin") {
      lines = absl::StrCat("  export PATH=", ShellWord(folder), ":\"$PATH\"\n");
    }
  }
  absl::StrAppend(&lines, "  export PARAMO_ADDRESS=", cluster.address(), "\n");
  if (cluster.tls() != nullptr) {
    absl::StrAppend(&lines, "  export PARAMO_TLS_DIR=",
                    ShellWord(cluster.TlsDir("admin")), "\n");
  }
  return lines;
}

// The servers of a local cluster accept only clients of this machine.
absl::StatusOr<uint16_t> ParseLoopbackPort(const std::string& listen) {
  PARAMO_ASSIGN_OR_RETURN(const HostPort address, ParseHostPort(listen));
  if (address.host == "127.0.0.1") return address.port;
  return absl::InvalidArgumentError(absl::StrCat(
      "--listen: a local cluster listens only on 127.0.0.1; write 127.0.0.1:",
      address.port));
}

// Repeats the flags on which the stored data and its clients depend.
std::string FormatReopenCommand(const DevOptions& options,
                                const std::string& dir) {
  const LocalClusterOptions& cluster = options.cluster;
  std::string command = "paramo dev --dir " + ShellWord(dir);
  if (cluster.servers != LocalClusterOptions().servers) {
    absl::StrAppend(&command, " --servers ", cluster.servers);
  }
  if (cluster.replicas != 0) {
    absl::StrAppend(&command, " --replicas ", cluster.replicas);
  }
  if (cluster.port != 0) command += " --listen " + options.listen;
  if (cluster.tls) command += " --tls";
  if (!cluster.users.group.empty()) {
    command += " --allow-group " + ShellWord(cluster.users.group);
  }
  if (cluster.users.everyone) command += " --insecure-listen";
  return command;
}

std::string Announce(const DevOptions& options, const LocalCluster& cluster) {
  if (options.output == "json") {
    const JsonValue json =
        JsonValue::Object({{"address", cluster.address()},
                           {"tls_dir", cluster.TlsDir("admin")},
                           {"dir", cluster.dir()},
                           {"dashboard_url", cluster.dashboard_url()},
                           {"processes", cluster.Processes().Json()}});
    return json.Dump() + "\n";
  }
  return absl::StrCat(
      cluster.Processes().Table(), "\nDashboard: ", cluster.dashboard_url(),
      "\n\nThe cluster is up. In another shell:\n\n", FormatExports(cluster),
      "  paramo status\n\nCtrl-C stops it and keeps its tables. To reopen "
      "them: ",
      FormatReopenCommand(options, cluster.dir()),
      "\nA process that is killed starts again.\n");
}

absl::Status Supervise(const DevOptions& options, LocalCluster& cluster,
                       Interrupt& interrupt) {
  while (!interrupt.Wait(kCheckEvery)) {
    // A program that started us may end servers on purpose.
    if (options.parent_fd >= 0) continue;
    PARAMO_ASSIGN_OR_RETURN(const std::string again, cluster.StartAgain());
    if (!again.empty() && options.output == "table") Print(again);
  }
  if (options.output == "table") Print("\nstopping\n");
  return absl::OkStatus();
}

absl::Status Dev(DevOptions options) {
  Interrupt interrupt;
  // A cluster that a program starts is temporary, and stays in the workplace.
  std::unique_ptr<DevDirectory> own_dir;
  if (options.cluster.dir.empty() && options.parent_fd < 0) {
    PARAMO_ASSIGN_OR_RETURN(own_dir, DevDirectory::Make());
    options.cluster.dir = own_dir->path();
  }
  const absl::Duration grace = options.cluster.StopGrace();
  const ParentWatch parent(options.parent_fd, grace + kParentGrace,
                           [] { ::kill(::getpid(), SIGTERM); });
  PARAMO_ASSIGN_OR_RETURN(auto workplace, Workplace::Make(grace));
  auto started = LocalCluster::Start(options.cluster, *workplace, interrupt);
  if (absl::IsCancelled(started.status())) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(started.status());
  LocalCluster& cluster = **started;
  Print(Announce(options, cluster));
  absl::Status status = Supervise(options, cluster, interrupt);
  if (own_dir == nullptr || cluster.StopAndCheckEmpty()) return status;
  own_dir->Keep();
  LogWarning(
      "the tables stay in %s until you or the system delete that temporary "
      "directory. To reopen them: %s",
      cluster.dir(), FormatReopenCommand(options, cluster.dir()));
  return status;
}

}  // namespace

int RunDev(const Args& args) {
  DevOptions options;
  Config config("paramo dev", "runs a cluster on this machine until Ctrl-C");
  config.Int("servers", options.cluster.servers, {1, 64},
             "the number of servers");
  config.Int("replicas", options.cluster.replicas, {0, 7},
             "replicas of each shard; 0 means two, or one if there is only one "
             "server");
  config
      .Int("shards", options.cluster.shards, {0, kShardsMax},
           "the number of shards, a power of two; it cannot be changed later")
      .Default("8 for each server");
  config
      .Text("dir", options.cluster.dir, "keep data and logs in this directory")
      .Unit("DIR")
      .Default("a new one in $TMPDIR");
  config
      .Address("listen", options.listen,
               "the coordinator's address; port 0 means any free port")
      .FlagOnly();
  config
      .Duration("failure-timeout", options.cluster.failure_timeout, {},
                "consider a server down after this much silence")
      .Default("3s");
  config
      .Switch("tls", options.cluster.tls,
              "issue certificates and use mutual TLS")
      .FlagOnly();
  DeclareAllowedUsers(config, options.cluster.users).Rare();
  config.Choice("log-level", options.cluster.log_level,
                {"debug", "info", "warning", "error"},
                "the log level of the coordinator and servers");
  config
      .Int("parent-fd", options.parent_fd, {-1, 1 << 20},
           "stop when this pipe closes")
      .FlagOnly()
      .Hidden();
  AddOutput(config, options.output);
  config.Check([&]() -> absl::Status {
    PARAMO_ASSIGN_OR_RETURN(options.cluster.port,
                            ParseLoopbackPort(options.listen));
    return options.cluster.Check();
  });
  config.Example("paramo dev");
  config.Example("paramo dev --servers 5 --dir /tmp/my-cluster");
  config.Preflight(
      [&] { return CheckCanMakeDirectory("--dir", options.cluster.dir); });
  if (auto status = config.ParseMain(args)) return *status;
  // A cluster in a terminal is mostly idle, and heartbeats are its main cost.
  // One that a program starts keeps LocalCluster's fast default.
  if (options.parent_fd < 0 &&
      options.cluster.failure_timeout == absl::ZeroDuration()) {
    options.cluster.failure_timeout = absl::Seconds(3);
  }
  options.cluster.awaits_operator = options.parent_fd < 0;
  const absl::Status status = Dev(options);
  return status.ok() ? kExitOk : Fail(status);
}

}  // namespace paramo::cli
