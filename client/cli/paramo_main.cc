// `paramo`: finds the subcommand and runs it.
#include <signal.h>

#include <cstdio>

#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "client/cli/commands.h"
#include "client/cli/commands/model_versions.h"
#include "client/cli/commands/rebuild_limit.h"
#include "client/cli/snapshot/stages.h"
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
  const char* summary;
  int (*run)(const Args& args);
};

int RunVersion(const Args& args) {
  std::string output = "table";
  Config config("paramo version", "the version");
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
    {"", "dev", "start a whole cluster on this machine", RunDev},
    {"", "demo", "start one, train a real model on it, judge the result",
     RunDemo},
    {"", "bench", "how fast it is on this machine, case by case", RunBench},
    {"", "status", "servers, shards, tables and jobs of a cluster", RunStatus},
    {"table", "create", "create a table", RunTableCreate},
    {"table", "list", "list tables", RunTableList},
    {"table", "describe", "show one table", RunTableDescribe},
    {"table", "alter", "change hyper-parameters of a table", RunTableAlter},
    {"table", "drop", "remove a table and its rows", RunTableDrop},
    {"table", "erase", "remove keys from a table and from the servers' files",
     RunTableErase},
    {"table", "export", "write a table to a safetensors or .npz file",
     RunTableExport},
    {"table", "import", "load rows from a safetensors or .npz file",
     RunTableImport},
    {"table", "neighbours", "rows that point the same way as one",
     RunTableNeighbours},
    {"model", "list", "list models", RunModelList},
    {"model", "show", "show a model's parameters and buffers", RunModelShow},
    {"model", "copy", "copy a model while training continues", RunModelCopy},
    {"model", "rename", "rename a model", RunModelRename},
    {"model", "delete", "delete a model's tables and its job", RunModelDelete},
    {"model", "publish", "make the next version of a model", RunModelPublish},
    {"model", "versions", "list a model's versions", RunModelVersions},
    {"model", "promote", "point an alias to a version", RunModelPromote},
    {"model", "rollback", "undo an alias's last promotion", RunModelRollback},
    {"model", "unalias", "remove an alias", RunModelUnalias},
    {"model", "prune", "delete old versions", RunModelPrune},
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
    {"snapshot", "unpin", "remove that protection", RunSnapshotUnpin},
    {"snapshot", "export", "write a table or its changes to a file",
     RunSnapshotExport},
    {"snapshot", "schedule", "take snapshots periodically",
     RunSnapshotSchedule},
    {"snapshot", "schedules", "list schedules and their last results",
     RunSnapshotSchedules},
    {"snapshot", "unschedule", "remove a schedule", RunSnapshotUnschedule},
    {"snapshot", "unstage", "drop an unpublished stage", RunSnapshotUnstage},
    {"server", "list", "servers, and how many shards they lead", RunServerList},
    {"server", "drain", "let other servers take what one holds",
     RunServerDrain},
    {"server", "undrain", "let a drained server take part again",
     RunServerUndrain},
    {"shard", "list", "shards, their primaries and replicas", RunShardList},
    {"shard", "describe", "show one shard", RunShardDescribe},
    {"shard", "transfer", "let another in-sync replica lead a shard",
     RunShardTransfer},
    {"shard", "unsafe-promote", "let a lost shard go on from what is left",
     RunShardUnsafePromote},
    {"cluster", "recover", "recover from a lost coordinator or a power loss",
     RunClusterRecover},
    {"cluster", "rebuild-limit", "limit the bandwidth of rebuilds and moves",
     RunClusterRebuildLimit},
    {"job", "list", "list jobs", RunJobList},
    {"job", "describe", "show one job and its workers", RunJobDescribe},
    {"job", "stop", "stop a job after the current step", RunJobStop},
    {"job", "delete", "remove a job and its progress", RunJobDelete},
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
    {"config", "show", "settings in force, and where they come from",
     RunConfigShow},
    {"", "doctor", "what this machine lacks, and how to mend it", RunDoctor},
    {"", "version", "the version", RunVersion},
};

std::string FullName(const Command& command) {
  return absl::StrCat(command.group, *command.group == '\0' ? "" : " ",
                      command.name);
}

// These groups take one line of the overview, which has to fit one screen.
const char* GroupSummary(absl::string_view group) {
  if (group == "model") return "list, copy, publish and promote models";
  if (group == "snapshot")
    return "create, restore, list, verify, schedule and more";
  if (group == "shard") return "list, describe, transfer and promote shards";
  if (group == "cluster") return "recover a cluster, or limit its rebuilds";
  if (group == "certs") return "issue and revoke TLS certificates";
  if (group == "federation") return "describe and delete federations";
  return nullptr;
}

std::string Help(const std::string& group) {
  std::string out =
      group.empty()
          ? "paramo: a parameter server run as a service\n\n"
            "Usage: paramo COMMAND [FLAGS]\n\n"
          : absl::StrCat("Usage: paramo ", group, " COMMAND [FLAGS]\n\n");
  for (const Command& command : kCommands) {
    if (!group.empty() && group != command.group) continue;
    const char* folded = group.empty() ? GroupSummary(command.group) : nullptr;
    std::string line = "  " + (folded ? absl::StrCat(command.group, " ...")
                                      : FullName(command));
    line.resize(24, ' ');
    absl::StrAppend(&line, folded ? folded : command.summary, "\n");
    if (!out.ends_with(line)) out += line;
  }
  if (group.empty()) {
    out +=
        "\nExamples:\n"
        "  paramo demo\n"
        "  paramo dev --servers 3\n"
        "  paramo status --address 127.0.0.1:7700\n"
        "`paramo COMMAND --help` says more.\n";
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
  const std::string suggestion = Suggest(word, words);
  std::fprintf(
      stderr, "paramo: there is no command `%s%s%s`%s\n", group.c_str(),
      group.empty() ? "" : " ", Printable(word, 64).c_str(),
      suggestion.empty() ? "; `paramo --help` lists them" : suggestion.c_str());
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
