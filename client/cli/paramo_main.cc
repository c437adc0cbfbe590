// `paramo`: finds the subcommand and runs it.
#include <signal.h>

#include <cstdio>

#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "client/cli/commands.h"
#include "client/cli/commands/model_versions.h"
#include "client/cli/snapshot/stages.h"
#include "client/cli/limits/quota.h"
#include "client/cli/limits/rebuild_limit.h"
#include "client/cli/local/janitor.h"
#include "client/cli/local/process.h"
#include "common/base/build.h"
#include "common/base/cpu.h"
#include "common/base/log.h"

namespace paramo::cli {
namespace {

struct Command {
  const char* group;  // "" when the name stands alone
  const char* name;
  const char* summary;  // for its group's help; kOverview has the others
  int (*run)(const Args& args);
};

int RunVersion(const Args& args) {
  std::string output = "table";
  Config config("paramo version", "shows the version");
  config.LeaveFileAlone();  // or a wrong one would hide the version
  AddOutput(config, output);
  config.Example("paramo version --output json");
  if (auto status = config.ParseMain(args)) return *status;
  const std::string version(absl::StripPrefix(kBuild, "paramo "));
  Print(output == "json" ? JsonObject({{"version", version}}) + "\n"
                         : absl::StrCat(kBuild, "\n"));
  return kExitOk;
}

int RunServe(const Args& args) {
  return Fail(ReplaceSelf("paramo-serve", args));
}

constexpr Command kCommands[] = {
    {"", "dev", "", RunDev},
    {"", "demo", "", RunDemo},
    {"", "bench", "", RunBench},
    {"", "status", "", RunStatus},
    {"table", "create", "create a table", RunTableCreate},
    {"table", "list", "list tables", RunTableList},
    {"table", "describe", "show a table's settings", RunTableDescribe},
    {"table", "alter", "change a table's settings", RunTableAlter},
    {"table", "drop", "delete a table and its rows", RunTableDrop},
    {"table", "erase", "remove keys from a table and from the servers' files",
     RunTableErase},
    {"table", "export", "write a table to a safetensors or .npz file",
     RunTableExport},
    {"table", "import", "load rows from a safetensors or .npz file",
     RunTableImport},
    {"table", "neighbours", "find a row's nearest rows by cosine similarity",
     RunTableNeighbours},
    {"model", "list", "list models", RunModelList},
    {"model", "show", "show a model's parameters and buffers", RunModelShow},
    {"model", "copy", "copy a model while training continues", RunModelCopy},
    {"model", "rename", "rename a model", RunModelRename},
    {"model", "delete", "delete a model's tables and its job", RunModelDelete},
    {"model", "publish", "publish a new version of a model", RunModelPublish},
    {"model", "versions", "list a model's versions", RunModelVersions},
    {"model", "promote", "point an alias to a version", RunModelPromote},
    {"model", "rollback", "undo an alias's last promotion", RunModelRollback},
    {"model", "unalias", "remove an alias", RunModelUnalias},
    {"model", "prune", "delete old versions", RunModelPrune},
    {"model", "copy-version", "copy a version to another store",
     RunModelCopyVersion},
    {"model", "branch", "create a new model from a version", RunModelBranch},
    {"model", "resume", "return a model to a version", RunModelResume},
    {"", "serve", "", RunServe},
    {"snapshot", "create", "save tables and jobs while training continues",
     RunSnapshotCreate},
    {"snapshot", "restore", "load a snapshot into a cluster",
     RunSnapshotRestore},
    {"snapshot", "list", "list the snapshots of a store", RunSnapshotList},
    {"snapshot", "describe", "show a snapshot's tables and jobs",
     RunSnapshotDescribe},
    {"snapshot", "verify", "check every file of a snapshot", RunSnapshotVerify},
    {"snapshot", "delete", "delete a snapshot", RunSnapshotDelete},
    {"snapshot", "copy", "copy a snapshot to another store", RunSnapshotCopy},
    {"snapshot", "pin", "protect a snapshot from deletion", RunSnapshotPin},
    {"snapshot", "unpin", "allow a snapshot to be deleted again",
     RunSnapshotUnpin},
    {"snapshot", "export", "write a table or its changes to a file",
     RunSnapshotExport},
    {"snapshot", "schedule", "take snapshots periodically",
     RunSnapshotSchedule},
    {"snapshot", "schedules", "list schedules and their last results",
     RunSnapshotSchedules},
    {"snapshot", "unschedule", "remove a schedule", RunSnapshotUnschedule},
    {"snapshot", "unstage", "drop an unpublished stage", RunSnapshotUnstage},
    {"server", "list", "list servers with their shard and replica counts",
     RunServerList},
    {"server", "drain", "move a server's shards and replicas to other servers",
     RunServerDrain},
    {"server", "undrain", "let a drained server hold shards again",
     RunServerUndrain},
    {"shard", "list", "list shards with their primaries and replicas",
     RunShardList},
    {"shard", "describe", "show a shard and its replicas", RunShardDescribe},
    {"shard", "transfer", "make another in-sync replica a shard's primary",
     RunShardTransfer},
    {"shard", "unsafe-promote",
     "restart an offline shard, possibly losing data", RunShardUnsafePromote},
    {"cluster", "recover", "recover from a lost coordinator or a power loss",
     RunClusterRecover},
    {"cluster", "losses", "list or acknowledge what recoveries may have lost",
     RunClusterLosses},
    {"cluster", "rebuild-limit", "limit the bandwidth of rebuilds and moves",
     RunClusterRebuildLimit},
    {"quota", "set", "limit the stored bytes or the traffic of a prefix",
     RunQuotaSet},
    {"quota", "list", "show each prefix's use and its limits", RunQuotaList},
    {"quota", "remove", "remove the limits of a prefix", RunQuotaRemove},
    {"job", "list", "list jobs", RunJobList},
    {"job", "describe", "show a job and its workers", RunJobDescribe},
    {"job", "stop", "stop a job after the current step", RunJobStop},
    {"job", "delete", "delete a job's progress, but keep its model",
     RunJobDelete},
    {"certs", "init", "create a CA and a certificate for each role",
     RunCertsInit},
    {"certs", "issue", "issue or renew a certificate", RunCertsIssue},
    {"certs", "trust", "make a TLS directory trust a CA", RunCertsTrust},
    {"certs", "revoke", "revoke a certificate", RunCertsRevoke},
    {"certs", "describe", "check a TLS directory", RunCertsDescribe},
    {"federation", "describe", "show rounds and the spent privacy budget",
     RunFederationDescribe},
    {"federation", "delete", "delete a federation and its model",
     RunFederationDelete},
    {"config", "show", "show a program's effective settings", RunConfigShow},
    {"", "doctor", "", RunDoctor},
    {"", "version", "", RunVersion},
};

std::string FullName(const Command& command) {
  return absl::StrCat(command.group, *command.group == '\0' ? "" : " ",
                      command.name);
}

// A group takes one line, so that the overview fits one screen.
constexpr char kOverview[] =
    R"(paramo: the command-line tool of the Paramo parameter server

Usage: paramo COMMAND [FLAGS]

Try Paramo on this machine:
  dev                   run a local cluster until Ctrl-C
  demo                  train a model on a local cluster, and check it
  bench                 run benchmarks

Train and serve:
  table ...             create, inspect, import, export and drop tables
  job ...               list, describe, stop and delete training jobs
  model ...             list, copy, delete and publish models
  federation ...        describe and delete federations
  serve                 serve the published versions of a model

Operate a cluster:
  status                show its health, servers, tables and jobs
  doctor                check this machine and a cluster, and suggest fixes
  snapshot ...          create, restore, verify and schedule snapshots
  server ...            list and drain servers
  shard ...             list, describe, transfer and promote shards
  cluster ...           recover a cluster, list its losses, limit rebuilds
  quota ...             limit each team's stored bytes and traffic
  certs ...             issue and revoke TLS certificates
  config ...            show a program's effective settings
  version               show the version

Separate programs run a cluster and train on it:
  paramo-coordinator    manages the servers, shards, tables and jobs
  paramo-server         stores shards of tables, and serves pulls and pushes
  paramo-worker         trains a built-in model from a job file

Examples:
  paramo demo
  paramo dev --servers 3
  paramo status --address 127.0.0.1:7700

Every command and program has its own --help.
)";

// Returns "" unless `word` is the short name of one of the separate programs.
std::string ProgramHint(const std::string& word) {
  if (word != "coordinator" && word != "server" && word != "worker") return "";
  return absl::StrCat("to start a ", word, ", run the program `paramo-", word,
                      "`");
}

std::string Help(const std::string& group) {
  if (group.empty()) return kOverview;
  std::string out =
      absl::StrCat("Usage: paramo ", group, " COMMAND [FLAGS]\n\n");
  for (const Command& command : kCommands) {
    if (group != command.group) continue;
    std::string line = "  " + FullName(command);
    line.resize(24, ' ');
    absl::StrAppend(&out, line, command.summary, "\n");
  }
  if (group == "server") {
    out += "\nTo start a server, run the program `paramo-server`.\n";
  }
  return out;
}

// What is wrong with `word`, and which word was probably meant.
int Unknown(const std::string& group, const std::string& word) {
  std::vector<std::string> words;
  for (const Command& command : kCommands) {
    if (group.empty()) {
      words.push_back(*command.group == '\0' ? command.name : command.group);
    } else if (group == command.group) {
      words.push_back(command.name);
    }
  }
  const std::string prefix = group.empty() ? "" : group + " ";
  const std::string program = ProgramHint(group.empty() ? word : group);
  std::string advice = Suggest(word, words);
  if (!program.empty() && (advice.empty() || group.empty())) {
    advice = "; " + program;
  } else if (advice.empty()) {
    advice = absl::StrCat("; `paramo ", prefix, "--help` lists them");
  }
  std::fprintf(stderr, "paramo: there is no command `%s%s`%s\n", prefix.c_str(),
               Printable(word, 64).c_str(), advice.c_str());
  return kExitUsage;
}

bool IsHelp(const std::string& word) {
  return word == "--help" || word == "-h" || word == "help";
}

// `doctor` says itself what the processor lacks, with all else that is wrong.
int RunChecked(const Command& command, const Args& args) {
  if (command.run != RunDoctor && command.run != RunVersion) {
    if (absl::Status cpu = CheckCpu(); !cpu.ok()) return Fail(cpu);
  }
  return command.run(args);
}

int Run(const Args& args) {
  if (args.empty()) {
    std::fputs(Help("").c_str(), stderr);
    return kExitUsage;
  }
  if (IsHelp(args[0])) return Print(Help("")), kExitOk;
  if (args[0] == "--version") return RunVersion(args);
  absl::Duration grace;
  if (args[0] == "janitor" && args.size() == 3 &&
      absl::ParseDuration(args[2], &grace)) {
    return RunJanitor(args[1], grace);
  }
  bool is_group = false;
  for (const Command& command : kCommands) {
    is_group |= args[0] == command.group;
  }
  const std::string group = is_group ? args[0] : "";
  const size_t words = is_group ? 2 : 1;
  if (args.size() < words) {
    std::fputs(Help(group).c_str(), stderr);
    return kExitUsage;
  }
  const std::string& name = args[words - 1];
  for (const Command& command : kCommands) {
    if (group == command.group && name == command.name) {
      return RunChecked(
          command, Args(args.begin() + static_cast<long>(words), args.end()));
    }
  }
  if (is_group && IsHelp(name)) return Print(Help(group)), kExitOk;
  return Unknown(group, name);
}

}  // namespace
}  // namespace paramo::cli

int main(int argc, char** argv) {
  // A closed pipe is an error of write(), not the end of the process.
  ::signal(SIGPIPE, SIG_IGN);
  paramo::SetLog(paramo::LogLevel::kWarning, "paramo");
  return paramo::cli::Run(
      paramo::cli::Args(argv + (argc > 0 ? 1 : 0), argv + argc));
}
