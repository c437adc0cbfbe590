// The tool itself, run as a person runs it, as far as no cluster is needed.
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <unistd.h>

#include <cstdio>
#include <cstdlib>
#include <fstream>
#include <string>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "tests/kit/program.h"
#include "tests/paths.h"

namespace paramo::cli {
namespace {

using ::testing::AllOf;
using ::testing::HasSubstr;
using ::testing::Not;
using ::testing::StartsWith;

struct Outcome {
  int exit_status = -1;
  std::string output;  // both streams
};

Outcome RunTool(const std::string& program, const std::string& args,
                const std::string& environment = "") {
  const std::string command =
      absl::StrCat(environment, " ", test::ProgramPath(program), " ", args);
  const test::Ran ran = test::RunBinary("/bin/sh", {"-c", command});
  Outcome outcome = {.output = ran.output};
  std::sscanf(ran.outcome.c_str(), "exit status %d", &outcome.exit_status);
  return outcome;
}

Outcome Paramo(const std::string& args, const std::string& environment = "") {
  return RunTool("paramo", args, environment);
}

void ExpectFitsAScreen(const Outcome& help) {
  EXPECT_EQ(help.exit_status, 0);
  EXPECT_THAT(help.output, HasSubstr("Examples:\n  "));
  EXPECT_LE(std::count(help.output.begin(), help.output.end(), '\n'), 40);
  for (absl::string_view line : absl::StrSplit(help.output, '\n')) {
    EXPECT_LE(line.size(), 80u) << line;
  }
}

TEST(Cli, HelpOfEveryCommandFitsAScreen) {
  for (const char* command : {"",
                              "dev",
                              "demo",
                              "status",
                              "wait cluster",
                              "wait job",
                              "wait version",
                              "completion",
                              "doctor",
                              "config show",
                              "table create",
                              "table list",
                              "table describe",
                              "table alter",
                              "table drop",
                              "table export",
                              "table import",
                              "model list",
                              "model show",
                              "model copy",
                              "model rename",
                              "model delete",
                              "model publish",
                              "model versions",
                              "model promote",
                              "model rollback",
                              "model unalias",
                              "model prune",
                              "model retain",
                              "model copy-version",
                              "model branch",
                              "model resume",
                              "snapshot create",
                              "snapshot restore",
                              "snapshot export",
                              "snapshot schedule",
                              "shard list",
                              "shard describe",
                              "shard transfer",
                              "shard unsafe-promote",
                              "server list",
                              "server drain",
                              "server undrain",
                              "cluster rebuild-limit",
                              "quota set",
                              "job list",
                              "job describe",
                              "job stop",
                              "serve",
                              "bench",
                              "bench rows",
                              "version"}) {
    SCOPED_TRACE(command);
    ExpectFitsAScreen(Paramo(absl::StrCat(command, " --help")));
  }
}

TEST(Cli, HelpOfEveryProgramFitsAScreenAndTellsOfTheRest) {
  for (const char* program :
       {"paramo-coordinator", "paramo-server", "paramo-worker"}) {
    SCOPED_TRACE(program);
    ExpectFitsAScreen(RunTool(program, "--help"));
  }
  EXPECT_THAT(
      RunTool("paramo-server", "--help").output,
      AllOf(HasSubstr("--help-all lists"), Not(HasSubstr("--spill-bytes"))));
  EXPECT_THAT(RunTool("paramo-coordinator", "--help").output,
              AllOf(HasSubstr("--failure-timeout TIME"),
                    HasSubstr("--restart-grace TIME"),
                    HasSubstr("--crash-grace TIME")));
  EXPECT_THAT(RunTool("paramo-server", "--help-all").output,
              AllOf(HasSubstr("--data-dir DIR"), HasSubstr("--spill-bytes"),
                    Not(HasSubstr("--keep-log"))));
}

TEST(Cli, HelpOfAGroupKeepsNamesAndSummariesApart) {
  EXPECT_THAT(Paramo("shard --help").output,
              HasSubstr("  shard unsafe-promote  restart an offline"));
}

TEST(Cli, NamesTheProgramThatACommandStandsFor) {
  for (const char* word : {"coordinator", "server", "worker"}) {
    const std::string program = absl::StrCat("paramo-", word);
    EXPECT_THAT(Paramo("--help").output, HasSubstr(program));
    for (const char* rest : {"", " --help", " start", " --data-dir d"}) {
      EXPECT_THAT(Paramo(absl::StrCat(word, rest)).output, HasSubstr(program));
    }
  }
  EXPECT_THAT(Paramo("server drian").output, HasSubstr("mean `drain`?"));
}

TEST(Cli, SuggestsCommandsAndFlags) {
  const Outcome command = Paramo("stauts");
  EXPECT_EQ(command.exit_status, 2);
  EXPECT_THAT(command.output, HasSubstr("did you mean `status`?"));
  EXPECT_THAT(Paramo("table lst").output, HasSubstr("did you mean `list`?"));
  const Outcome flag = Paramo("demo --wrokers 2");
  EXPECT_EQ(flag.exit_status, 2);
  EXPECT_THAT(flag.output, HasSubstr("did you mean `--workers`?"));
  EXPECT_THAT(Paramo("dev --shards 3").output, HasSubstr("power of two"));
  EXPECT_EQ(Paramo("").exit_status, 2);
  EXPECT_EQ(Paramo("table").exit_status, 2);
}

TEST(Cli, EscapesControlCharactersInWhatItRepeats) {
  const Outcome outcome = Paramo("\"$(printf '\\033[2Jx')\"");
  EXPECT_EQ(outcome.exit_status, 2);
  EXPECT_THAT(outcome.output, HasSubstr("\\x1b[2Jx"));
}

TEST(Cli, SaysThatNoClusterIsNamed) {
  const Outcome outcome = Paramo("status");
  EXPECT_EQ(outcome.exit_status, 2);
  EXPECT_THAT(outcome.output, HasSubstr("set PARAMO_ADDRESS"));
}

TEST(Cli, SaysThatNobodyAnswers) {
  // Port 1 of the loopback: nobody listens there.
  const Outcome outcome =
      Paramo("status --timeout 300ms", "PARAMO_ADDRESS=127.0.0.1:1");
  EXPECT_EQ(outcome.exit_status, 1);
  EXPECT_THAT(outcome.output, HasSubstr("127.0.0.1:1"));
}

TEST(Cli, ExitsWith78OnBadConfiguration) {
  const Outcome outcome =
      Paramo("status --check-config", "PARAMO_ADDRESS=nonsense");
  EXPECT_EQ(outcome.exit_status, 78);
  EXPECT_THAT(outcome.output, HasSubstr("PARAMO_ADDRESS: `nonsense`"));
  EXPECT_EQ(Paramo("status --check-config --address 127.0.0.1:1").exit_status,
            0);
}

TEST(Cli, RefusesABadTableBeforeAskingAnybody) {
  const Outcome outcome =
      Paramo("table create ads --dim 8 --init unifrom:1 --address 127.0.0.1:1");
  EXPECT_EQ(outcome.exit_status, 2);
  EXPECT_THAT(outcome.output, HasSubstr("--init: `unifrom:1`"));
  EXPECT_EQ(Paramo("table drop ads --address 127.0.0.1:1").exit_status, 2);
  EXPECT_EQ(Paramo("table alter ads --address 127.0.0.1:1").exit_status, 2);
}

TEST(Cli, DemoWritesItsJsonLineOnFailureToo) {
  const Outcome outcome = Paramo("demo --data /nonexistent --json -");
  EXPECT_EQ(outcome.exit_status, 1);
  EXPECT_THAT(outcome.output,
              StartsWith("{\"job\": \"fashion\", \"sync\": \"bsp\""));
  EXPECT_THAT(outcome.output,
              HasSubstr("\"pass\": false, \"error\": \"/nonexistent"));
}

// Also where the command line is too wrong to be read any further.
TEST(Cli, DemoReplacesAnOlderResultWhenItIsMistyped) {
  const std::string file = absl::StrCat(testing::TempDir(), "/paramo_cli_test.",
                                        ::getpid(), ".json");
  for (const char* mistake :
       {"--epochs zwei", "--servers 0", "--wrokers 2", "--sync nonsense"}) {
    std::ofstream(file) << "{\"pass\": true}\n";
    const Outcome outcome =
        Paramo(absl::StrCat("demo debgraph ", mistake, " --json ", file));
    EXPECT_EQ(outcome.exit_status, 2) << mistake;
    std::ifstream in(file);
    std::string line;
    std::getline(in, line);
    EXPECT_THAT(line, HasSubstr("\"pass\": false, \"error\": \"")) << mistake;
    EXPECT_THAT(line, HasSubstr(std::string(mistake).substr(0, 6))) << mistake;
    EXPECT_FALSE(std::getline(in, line)) << line;
  }
  std::remove(file.c_str());
  EXPECT_THAT(Paramo("demo debgraph --epochs zwei --json=-").output,
              HasSubstr("{\"job\": \"debgraph\", \"sync\": \"async\""));
}

TEST(Cli, VersionAndDoctorAnswer) {
  EXPECT_THAT(Paramo("version").output, StartsWith("paramo 0."));
  EXPECT_EQ(Paramo("--version").output, Paramo("version").output);
  EXPECT_THAT(Paramo("version --output json").output,
              StartsWith("{\"version\": \"0."));
  EXPECT_THAT(Paramo("doctor").output, HasSubstr("processor"));
  EXPECT_THAT(Paramo("doctor --output json").output,
              StartsWith("[{\"check\": \"processor\""));
}

}  // namespace
}  // namespace paramo::cli
