#include "client/cli/command_list.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "client/cli/commands/completion.h"
#include "client/cli/commands/history.h"
#include "client/cli/commands/model_versions.h"
#include "client/cli/commands/wait.h"
#include "client/cli/limits/quota.h"
#include "client/cli/limits/rebuild_limit.h"
#include "client/cli/local/process.h"
#include "client/cli/snapshot/operations.h"
#include "client/cli/snapshot/stages.h"
#include "common/base/build.h"

namespace paramo::cli {
namespace {

int RunServe(const Args& args) {
  return Fail(ReplaceSelf("paramo-serve", args));
}

constexpr Command kCommands[] = {
    {"", "dev", "run a local cluster until Ctrl-C", RunDev},
    {"", "demo", "train a model on a local cluster, and check it", RunDemo},
    {"", "bench", "run benchmarks", RunBench},
    {"", "status", "show a cluster's health, servers, tables and jobs",
     RunStatus},
    {"", "history", "list the runs of a model or job, or print their curves",
     RunHistory},
    {"wait", "cluster", "wait until the cluster is healthy", RunWaitCluster},
    {"wait", "job", "wait until a job has finished", RunWaitJob},
    {"wait", "version", "wait until serving processes serve a version",
     RunWaitVersion},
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
    {"model", "retain", "set how many versions a store keeps", RunModelRetain},
    {"model", "copy-version", "copy a version to another store",
     RunModelCopyVersion},
    {"model", "branch", "create a new model from a version", RunModelBranch},
    {"model", "resume", "return a model to a version", RunModelResume},
    {"", "serve", "serve the published versions of a model", RunServe},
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
    {"operation", "list", "list running snapshots, publishes and copies",
     RunOperationList},
    {"operation", "cancel", "cancel a running snapshot, publish or copy",
     RunOperationCancel},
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
    {"cluster", "events", "list recent failures and other events",
     RunClusterEvents},
    {"cluster", "recover", "recover from a lost coordinator or a power loss",
     RunClusterRecover},
    {"cluster", "resolve", "choose among conflicting copies of shards",
     RunClusterResolve},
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
    {"", "doctor", "check this machine and a cluster, and suggest fixes",
     RunDoctor},
    {"", "completion", "print the completion script of bash or zsh",
     RunCompletion},
    {"", "version", "show the version", RunVersion},
};

// A verb that works for every noun, and another name of the same command.
constexpr std::pair<const char*, const char*> kCommonVerbs[] = {
    {"describe", "show"}, {"delete", "drop"}, {"delete", "remove"}};

const Command* FindExactly(const std::string& group, const std::string& name) {
  for (const Command& command : kCommands) {
    if (group == command.group && name == command.name) return &command;
  }
  return nullptr;
}

}  // namespace

std::span<const Command> Commands() { return kCommands; }

std::string FullName(const Command& command) {
  return absl::StrCat(command.group, *command.group == '\0' ? "" : " ",
                      command.name);
}

std::vector<std::string> ListWords(const std::string& group) {
  std::vector<std::string> words;
  for (const Command& command : kCommands) {
    if (!group.empty() && group != command.group) continue;
    const char* word = group == command.group ? command.name : command.group;
    if (!std::ranges::contains(words, word)) words.emplace_back(word);
  }
  return words;
}

const Command* FindCommand(const std::string& group, const std::string& name) {
  const Command* found = FindExactly(group, name);
  for (const auto& [verb, other] : kCommonVerbs) {
    if (found == nullptr && name == verb) found = FindExactly(group, other);
  }
  return found;
}

int RunVersion(const Args& args) {
  std::string output = "table";
  Config config("paramo version", "shows the version");
  config.LeaveFileAlone();  // or a wrong one would hide the version
  AddOutput(config, output);
  config.Example("paramo version --output json");
  if (auto status = config.ParseMain(args)) return *status;
  const std::string version(absl::StripPrefix(kBuild, "paramo "));
  Print(output == "json" ? JsonObject({{"version", version}}).Dump() + "\n"
                         : absl::StrCat(kBuild, "\n"));
  return kExitOk;
}

}  // namespace paramo::cli
