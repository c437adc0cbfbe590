// `paramo`: finds the subcommand and runs it.
#include <signal.h>

#include <algorithm>
#include <cstdio>

#include "absl/strings/str_cat.h"
#include "client/cli/command_list.h"
#include "client/cli/command_reference.h"
#include "client/cli/commands.h"
#include "client/cli/local/janitor.h"
#include "common/base/cpu.h"
#include "common/base/log.h"

namespace paramo::cli {
namespace {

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
  history               compare the runs of a model, or print their curves
  model ...             list, copy, delete and publish models
  federation ...        describe and delete federations
  serve                 serve the published versions of a model

Operate a cluster:
  status                show its health, servers, tables and jobs
  wait ...              wait for a healthy cluster, a job or a served version
  doctor                check this machine and a cluster, and suggest fixes
  snapshot ...          create, restore, verify and schedule snapshots
  server ...            list and drain servers
  shard ...             list, describe, transfer and promote shards
  cluster ...           list events and losses, recover, limit rebuilds
  quota ...             limit each team's stored bytes and traffic
  certs ...             issue and revoke TLS certificates
  config ...            show a program's effective settings
  completion            print the completion script of bash or zsh
  version               show the version

Separate programs run a cluster and train on it:
  paramo-coordinator    manages the servers, shards, tables and jobs
  paramo-server         stores shards of tables, and serves pulls and pushes
  paramo-worker         trains a built-in model from a job file

Examples:
  paramo status --address 127.0.0.1:7700

`paramo help COMMAND` explains a command, and every program has --help.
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
  for (const Command& command : Commands()) {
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
  const std::vector<std::string> words = ListWords(group);
  const std::string prefix = group.empty() ? "" : group + " ";
  const bool is_verb = word == "describe" || word == "delete";
  const std::string program =
      is_verb ? "" : ProgramHint(group.empty() ? word : group);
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

bool IsNoCommandWord(const std::string& word) {
  return IsHelp(word) || word.starts_with('-');
}

// `doctor` says itself what the processor lacks, with all else that is wrong.
int RunChecked(const Command& command, const Args& args) {
  if (command.run != RunDoctor && command.run != RunVersion) {
    if (absl::Status cpu = CheckCpu(); !cpu.ok()) return Fail(cpu);
  }
  return command.run(args);
}

int Run(const Args& args);

// `paramo help table create` is `paramo table create --help`.
int RunHelp(Args words) {
  if (words == Args{"--markdown"}) return Print(FormatReference()), kExitOk;
  words.erase(std::ranges::find_if(words, IsNoCommandWord), words.end());
  if (words.empty()) return Print(Help("")), kExitOk;
  words.emplace_back("--help");
  return Run(words);
}

int Run(const Args& args) {
  if (args.empty()) {
    std::fputs(Help("").c_str(), stderr);
    return kExitUsage;
  }
  if (IsHelp(args[0])) return RunHelp(Args(args.begin() + 1, args.end()));
  if (args[0] == "--version") return RunVersion(args);
  absl::Duration grace;
  if (args[0] == "janitor" && args.size() == 3 &&
      absl::ParseDuration(args[2], &grace)) {
    return RunJanitor(args[1], grace);
  }
  bool is_group = false;
  for (const Command& command : Commands()) {
    is_group |= args[0] == command.group;
  }
  const std::string group = is_group ? args[0] : "";
  const size_t words = is_group ? 2 : 1;
  if (args.size() < words) {
    std::fputs(Help(group).c_str(), stderr);
    return kExitUsage;
  }
  const std::string& name = args[words - 1];
  if (const Command* command = FindCommand(group, name)) {
    return RunChecked(
        *command, Args(args.begin() + static_cast<long>(words), args.end()));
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
