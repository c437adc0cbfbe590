// paramo-bench: finds the bench and runs it.
#include <signal.h>

#include <cstdio>
#include <fstream>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/strings/str_split.h"
#include "absl/time/clock.h"
#include "client/cli/commands.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/transport/tune.h"
#include "tests/bench/bench.h"
#include "tests/bench/report.h"

namespace paramo::bench {
namespace {

using cli::Args;

struct Entry {
  const char* name;
  const char* summary;
  const char* about;  // the menu's second line: what is compared with what
  std::unique_ptr<Bench> (*make)();
};

constexpr Entry kBenches[] = {
    {"floors", "the speed of this machine and gRPC without Paramo",
     "memory, sockets, gRPC echo, adagrad alone and file appends", MakeFloors},
    {"wire", "dense push and pull, 4 KB to 16 MB",
     "one server, nothing logged; floors: gRPC echo and TCP", MakeWire},
    {"rows", "sparse push and pull",
     "flags choose the codec, replicas and more; floor: gRPC echo",
     MakeRowsBench},
    {"latency", "small requests one at a time, and at a fixed rate",
     "p50, p99 and p99.9 of 16 rows of 16 floats; floor: gRPC echo",
     MakeLatency},
    {"overload", "throughput under four times the sustainable load",
     "floor: one client with four pushes in flight", MakeOverload},
    {"store", "logging, recovery, and background flushes of rows",
     "floors: the same bytes appended, synced as often, and read", MakeStore},
    {"scale", "scaling with threads, servers and rows",
     "10^5 to 10^7 rows (--rows-max: 10^8); floor: the smallest", MakeScale},
    {"snapshot", "snapshots, restores and concurrent pushes",
     "floors: synced file appends, and pushes alone", MakeSnapshotBench},
    {"allreduce", "ring all-reduce of 1 to 64 MiB among 2 and 4 processes",
     "floor: PyTorch's Gloo backend", MakeAllReduceBench},
    {"large",
     "tables of 10^6 to 10^8 rows: pushes, snapshot, restart, catch-up",
     "once per size, at default settings; floor: the disk", MakeLargeBench},
};

constexpr char kAbout[] =
    R"(paramo bench: measures Paramo's speed on this machine

Usage: paramo bench BENCH [FLAGS]     (BENCH --help lists the flags)

)";

constexpr char kReading[] = R"(
Servers are started as separate processes. A floor is a baseline that moves the
same bytes in as many messages, and does nothing else. Each of the --rounds runs
a case and then its floor. A row shows:
  value      the median of the rounds
  CPU        the CPU use of the client and all servers
  spread     (largest - smallest) / median
  of floor   the floor's median and CPU use
  ratio      value / of floor, followed by the target and whether it is met
A row is marked noisy if other processes used the machine. A missed target does
not change the exit status. See docs/reference/benchmarks.md.

Examples:
  paramo bench rows --rows 256 --dim 16 --rule adam --keys zipf
  paramo bench all --json results.jsonl
)";

// What `all` runs, as it would be typed: whatever has a target, and of the rest
// what leaves it below 20 minutes.
constexpr const char* kAll[] = {
    "floors",
    "wire",
    "wire --lane shm --size 4MiB",
    "rows",
    "rows --codec bf16",
    "rows --codec int8",
    "rows --lane shm",
    "rows --memory-budget",
    "latency",
    "latency --write-behind",
    "overload",
    "store",
    "scale --rows-max 1000000",
    "scale --large",
    "snapshot",
    "allreduce",
    "large --rows 1e5 --seconds 2",
};
// Runs are shorter than those of a single bench.
constexpr absl::Duration kTimeOfAll = absl::Milliseconds(500);

struct Flags {
  int rounds = 5;
  absl::Duration time = absl::Seconds(1);
  absl::Duration wait = absl::Seconds(30);
  std::string json;
  bool smoke = false;

  void AddTo(Config& config, bool has_rounds = true) {
    config.Int("rounds", rounds, {1, 1000}, "runs of each case and floor")
        .hidden = !has_rounds;
    config
        .Duration("time", time, {absl::Milliseconds(1), absl::Minutes(10)},
                  "the minimum time of one run")
        .hidden = !has_rounds;
    config
        .Duration("wait", wait, {absl::ZeroDuration(), absl::Hours(1)},
                  "the total time to wait for a quiet machine; later rows may "
                  "be marked noisy")
        .Rare();
    config.Text("json", json, "write the rows to this file as JSON Lines")
        .Unit("FILE");
    config.Switch("smoke", smoke, "use tiny sizes, only to check that it runs")
        .Rare();
  }
};

std::string Help() {
  std::string out = kAbout;
  for (const Entry& entry : kBenches) {
    absl::StrAppendFormat(&out, "  %-9s %s\n            %s\n", entry.name,
                          entry.summary, entry.about);
  }
  absl::StrAppend(&out, "  all       all of them, in less than 20 minutes\n",
                  kReading);
  return out;
}

const Entry* Find(const std::string& name) {
  for (const Entry& entry : kBenches) {
    if (name == entry.name) return &entry;
  }
  return nullptr;
}

// A bench with its flags.
struct Chosen {
  std::string line;  // "rows --codec bf16"
  const Entry* entry;
  std::unique_ptr<Bench> bench;
};

// `line`: one of kAll.
absl::StatusOr<Chosen> Choose(const std::string& line) {
  Args args = absl::StrSplit(line, ' ');
  const Entry* entry = Find(args[0]);
  if (entry == nullptr) return absl::NotFoundError(line);
  args.erase(args.begin());
  Chosen chosen{line, entry, entry->make()};
  Config config(line, entry->summary);
  chosen.bench->Declare(config);
  PARAMO_RETURN_IF_ERROR(config.Parse(args, /*environment=*/{}));
  return chosen;
}

absl::Status Publish(const Chosen& chosen, const std::vector<Row>& rows,
                     const Flags& flags, std::ostream* json) {
  cli::Print(absl::StrCat(
      chosen.line, ": ", chosen.entry->summary, "\n\n",
      chosen.bench->HasRounds() ? Table(rows) : NarrowTable(rows), "\n"));
  if (json == nullptr) return absl::OkStatus();
  for (const Row& row : rows) *json << Json(chosen.entry->name, row) << "\n";
  if (*json << std::flush) return absl::OkStatus();
  return absl::UnavailableError(absl::StrCat("cannot write ", flags.json));
}

absl::Status RunOne(const Chosen& chosen, Flags& flags,
                    cli::Interrupt& interrupt, std::ostream* json) {
  const std::string& line = chosen.line;
  Lab lab({.wait = flags.wait, .settles = !flags.smoke}, interrupt);
  Plan plan;
  std::fprintf(stderr, "%s: preparing\n", line.c_str());
  absl::Status status = chosen.bench->Prepare(lab, plan, flags.smoke);
  if (!plan.measured().empty()) {
    status.Update(Publish(chosen, plan.measured(), flags, json));
  }
  if (!status.ok() || !chosen.bench->HasRounds()) return status;
  lab.Settle();
  Rounds rounds;
  rounds.count = flags.rounds;
  rounds.time = flags.time;
  rounds.begin = [&](int round) {
    std::fprintf(stderr, "%s: round %d of %d\n", line.c_str(), round + 1,
                 flags.rounds);
  };
  rounds.run = [&](const Subject& subject, absl::Duration time) {
    return lab.Run(subject, time);
  };
  PARAMO_ASSIGN_OR_RETURN(const std::vector<Row> rows, Measure(plan, rounds));
  flags.wait = lab.wait_left();
  return Publish(chosen, rows, flags, json);
}

int Run(std::vector<Chosen> benches, Flags& flags) {
  cli::Interrupt interrupt;  // before any thread
  TuneProcess();
  PollOwnConnections();
  std::ofstream json;
  if (!flags.json.empty()) {
    json.open(flags.json, std::ios::trunc);
    if (!json) {
      return cli::Fail(
          ErrnoStatus(errno, absl::StrCat("cannot write ", flags.json)));
    }
  }
  for (Chosen& chosen : benches) {
    const absl::Status status =
        RunOne(chosen, flags, interrupt, flags.json.empty() ? nullptr : &json);
    if (!status.ok()) return cli::Fail(Annotate(status, chosen.line));
    chosen.bench.reset();
  }
  return kExitOk;
}

int RunBench(const Entry& entry, const Args& args) {
  Flags flags;
  std::vector<Chosen> chosen;
  chosen.push_back({entry.name, &entry, entry.make()});
  const std::string program = absl::StrCat("paramo bench ", entry.name);
  Config config(program, entry.summary);
  flags.AddTo(config, chosen[0].bench->HasRounds());
  chosen[0].bench->Declare(config);
  config.Example(program + " --json results.jsonl");
  if (auto status = config.ParseMain(args)) return *status;
  return Run(std::move(chosen), flags);
}

int RunAll(const Args& args) {
  Flags flags;
  flags.time = kTimeOfAll;
  std::vector<Chosen> benches;
  for (const char* line : kAll) {
    auto chosen = Choose(line);
    if (!chosen.ok()) return cli::Fail(chosen.status());
    benches.push_back(std::move(*chosen));
  }
  Config config("paramo bench all", "runs all benchmarks");
  flags.AddTo(config);
  config.Example("paramo bench all --json results.jsonl");
  if (auto status = config.ParseMain(args)) return *status;
  return Run(std::move(benches), flags);
}

int Main(const Args& args) {
  if (args.empty()) return std::fputs(Help().c_str(), stderr), kExitUsage;
  const Args rest(args.begin() + 1, args.end());
  if (args[0] == "--help" || args[0] == "-h" || args[0] == "help") {
    return cli::Print(Help()), kExitOk;
  }
  if (args[0] == "--parent-fd") return RunEchoServer(args);  // our child
  if (args[0] == "--ring-rank") return RunRingRank(rest);
  if (args[0] == "all") return RunAll(rest);
  if (const Entry* entry = Find(args[0])) return RunBench(*entry, rest);
  std::fprintf(stderr, "paramo bench: there is no bench `%s`\n\n%s",
               Printable(args[0], 64).c_str(), Help().c_str());
  return kExitUsage;
}

}  // namespace
}  // namespace paramo::bench

int main(int argc, char** argv) {
  ::signal(SIGPIPE, SIG_IGN);
  paramo::SetLog(paramo::LogLevel::kWarning, "paramo-bench");
  return paramo::bench::Main(
      paramo::cli::Args(argv + (argc > 0 ? 1 : 0), argv + argc));
}
