// `paramo demo`: a local cluster, a real job on it, and a verdict against the
// same model trained in one process.
#include <cstdio>
#include <filesystem>
#include <functional>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/strings/str_split.h"
#include "absl/time/clock.h"
#include "client/cli/commands.h"
#include "client/cli/demo/demo_clicks.h"
#include "client/cli/demo/demo_graph.h"
#include "client/cli/demo/demo_job.h"
#include "client/cli/demo/demo_restore.h"
#include "client/cli/demo/demo_run.h"
#include "client/cli/demo/json_lines.h"
#include "client/cli/demo/progress.h"
#include "client/cli/interrupt.h"
#include "client/cli/local/local_cluster.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo::cli {
namespace {

// Known to many, and needed by enough others to have been learned well.
constexpr char kPackages[] =
    "firefox-esr,vim,libgtk-3-0,r-base-core,texlive-latex-base";

struct DemoOptions {
  DemoJob job;
  LocalClusterOptions cluster;
  std::vector<std::string> neighbours;  // of which packages; debgraph
  std::string json;                     // file, "-" for stdout, or empty
  bool kill_one = false;
  bool no_kill = false;
  bool kill_worker = false;
  bool snapshot_and_restore = false;

  // A server can be spared when another has all it has.
  bool kills() const {
    return !no_kill && cluster.Replicas() > 1 &&
           (kill_one || !snapshot_and_restore);
  }
};

std::string ResultJson(const DemoOptions& options, const DemoResult& result) {
  std::vector<std::pair<std::string, Cell>> fields(
      {{"job", options.job.name},
       {"sync", options.job.sync},
       {"strategy", options.job.strategy},
       {"worker_deaths", result.deaths},
       {"servers", options.cluster.servers},
       {"replicas", options.cluster.Replicas()},
       {"recovery_ms", result.recovery_ms},
       {"acked_lost", result.witness.acked_lost},
       {"applied_twice", result.witness.applied_twice},
       {"workers", options.job.workers},
       {"epochs", options.job.epochs},
       {"local_steps", options.job.local_steps},
       {"slow_factor", options.job.slow_factor},
       {"seconds", result.seconds},
       {"examples_per_second", result.examples_per_second},
       {"metric_name", result.metric_name},
       {"metric", result.metric},
       {"reference_metric", result.reference_metric},
       {"tolerance", options.job.tolerance},
       {"pushes", result.pushes},
       {"pulls", result.pulls},
       {"push_bytes", result.push_bytes},
       {"pull_bytes", result.pull_bytes},
       {"pass", result.pass},
       {"error", result.error}});
  if (options.snapshot_and_restore) {
    const RestoreResult& restore = result.restore;
    fields.insert(fields.end(), {{"snapshot_seconds", restore.snapshot_seconds},
                                 {"restore_seconds", restore.restore_seconds},
                                 {"restored_clock", restore.clock},
                                 {"restored_servers", restore.servers},
                                 {"restored_shards", restore.shards},
                                 {"weights_identical", restore.identical}});
  }
  if (options.job.name == "ctr") fields.emplace_back("synthetic_data", true);
  return JsonObject(fields);
}

// "bsp", "bsp, 4 local steps"
std::string Manner(const DemoJob& job) {
  const std::string& name = job.strategy == "ps" ? job.sync : job.strategy;
  if (job.name == "ctr") return "synthetic clicks, " + name;
  return job.local_steps == 0
             ? name
             : absl::StrCat(name, ", ", job.local_steps, " local steps");
}

// What became of the server that was killed, and of the pushes beside the job.
std::string Witnessed(const DemoResult& result) {
  const Testimony& told = result.witness;
  return absl::StrFormat(
      "%-20s %s\n%-20s %s acknowledged, %d lost, %d applied twice\n", "killed",
      result.killed.empty()
          ? std::string("nobody")
          : absl::StrFormat("%s; others led its shards after %.0f ms",
                            result.killed, result.recovery_ms),
      "pushes beside it", Thousands(told.acked), told.acked_lost,
      told.applied_twice);
}

std::string Restored(const RestoreResult& restore) {
  if (restore.restore_seconds < 0) return "";
  return absl::StrFormat(
      "%-20s %.2f s, at step %d\n%-20s %.2f s, on %d servers and %d shards\n"
      "%-20s %s the undisturbed run\n",
      "snapshot", restore.snapshot_seconds, restore.clock, "restore",
      restore.restore_seconds, restore.servers, restore.shards, "final weights",
      restore.identical ? "bit-identical to" : "DIFFER from");
}

std::string Verdict(const DemoOptions& options, const DemoResult& result) {
  std::string shards;
  for (const auto& server : result.shards_per_server) {
    absl::StrAppend(&shards, shards.empty() ? "" : ", ", server.first, " ",
                    server.second);
  }
  return absl::StrFormat(
      "\n%-20s %.4f   (%s, %d servers, %d workers, %s)\n"
      "%-20s %.4f   (one process, same batches)\n"
      "%-20s %+.4f  (%s)\n"
      "%-20s %s\n"
      "%-20s %.1f s, %s examples/s, %s pushed, %s pulled\n"
      "%s%s\n",
      result.metric_name, result.metric, Manner(options.job),
      options.cluster.servers, options.job.workers,
      result.deaths == 0 ? std::string("no deaths")
                         : absl::StrCat("deaths: ", result.deaths),
      "reference", result.reference_metric, "difference",
      result.metric - result.reference_metric, Allowed(options.job), "shards",
      shards, "training", result.seconds,
      Thousands(static_cast<uint64_t>(result.examples_per_second)),
      HumanBytes(static_cast<double>(result.push_bytes)),
      HumanBytes(static_cast<double>(result.pull_bytes)),
      Witnessed(result) + Restored(result.restore),
      result.pass ? "PASS" : "FAIL");
}

absl::Status Demo(const DemoOptions& options, ProgressPrinter& printer,
                  JsonLines& json, DemoResult& result) {
  // A trained model in the way would make the comparison meaningless.
  const std::string& dir = options.cluster.dir;
  if (!dir.empty() && std::filesystem::exists(dir + "/coordinator")) {
    return absl::FailedPreconditionError(
        absl::StrCat(Printable(dir),
                     " holds a cluster already; give --dir an "
                     "empty folder"));
  }
  Interrupt interrupt;
  PARAMO_ASSIGN_OR_RETURN(auto workplace,
                          Workplace::Make(options.cluster.StopGrace()));
  DemoJob job = options.job;
  const bool graph = job.name == "debgraph";
  if (graph && job.data.empty()) {
    printer.Note("writing what `apt-cache dumpavail` knows to a file");
    job.data = workplace->directory() + "/dumpavail";
    PARAMO_RETURN_IF_ERROR(DumpPackages(job.data));
  }
  if (job.name == "ctr") {
    printer.Note("generating synthetic clicks (not real data)");
    job.data = workplace->directory() + "/synthetic_clicks.csv";
    PARAMO_RETURN_IF_ERROR(WriteSyntheticClicks(job.data));
  }
  PARAMO_ASSIGN_OR_RETURN(std::string job_file, DemoJobFile(job));
  printer.Note(absl::StrFormat("starting %d servers", options.cluster.servers));
  PARAMO_ASSIGN_OR_RETURN(
      auto cluster,
      LocalCluster::Start(options.cluster, *workplace, interrupt));
  printer.Note(cluster->Processes().Table());
  const auto write_json = [&](const std::string& line) { json.Write(line); };
  {
    DemoRun run(job, *workplace, *cluster, interrupt, printer, write_json);
    if (options.kills()) run.KillOne();
    if (options.kill_worker) run.KillOneWorker();
    PARAMO_RETURN_IF_ERROR(run.Train(job_file, result));
    PARAMO_RETURN_IF_ERROR(run.Reference(result));
  }
  if (options.snapshot_and_restore) {
    const RestoreDemo demo = {job,       job_file, *workplace,
                              interrupt, printer,  write_json};
    PARAMO_ASSIGN_OR_RETURN(
        result.restore,
        demo.Run(std::exchange(cluster, nullptr), options.cluster));
  }
  result.pass = Passes(job, result.metric, result.reference_metric) &&
                result.witness.acked_lost == 0 &&
                result.witness.applied_twice == 0 &&
                (!options.snapshot_and_restore || result.restore.identical);
  if (graph) {
    PARAMO_ASSIGN_OR_RETURN(
        result.neighbours,
        NeighboursOf({cluster->address()}, job.name + ".target", job.data,
                     options.neighbours));
  }
  return absl::OkStatus();
}

// The settings as they are typed; what is not given is the job's own.
struct DemoFlags {
  std::string name = "fashion";
  std::string sync;
  uint32_t epochs = 0;
  uint32_t local_steps = 0;
  std::string outer = "sgd";
  std::string neighbours;
};

absl::Status Complete(const DemoFlags& flags, DemoOptions& options) {
  PARAMO_ASSIGN_OR_RETURN(DemoJob job, FindDemoJob(flags.name));
  job.workers = options.job.workers;
  job.data = options.job.data;
  job.strategy = options.job.strategy;
  job.slow_factor = options.job.slow_factor;
  if (!flags.sync.empty()) job.sync = flags.sync;
  if (flags.epochs > 0) job.epochs = flags.epochs;
  job.local_steps = flags.local_steps;
  job.outer = flags.outer;
  options.job = job;
  PARAMO_RETURN_IF_ERROR(CheckDemoJob(job));
  if (options.kill_worker &&
      (job.workers < 2 || options.snapshot_and_restore)) {
    return absl::InvalidArgumentError(
        "--kill-worker requires at least 2 workers and cannot be combined with "
        "--snapshot-and-restore");
  }
  if (options.snapshot_and_restore &&
      (job.name != "fashion" || job.sync != "bsp")) {
    return absl::InvalidArgumentError(
        "--snapshot-and-restore compares weights bit for bit, which requires "
        "the job fashion with --sync bsp");
  }
  if (!flags.neighbours.empty() && job.name != "debgraph") {
    return absl::InvalidArgumentError(
        "--neighbours are of packages: it goes with `paramo demo debgraph`");
  }
  options.neighbours =
      absl::StrSplit(flags.neighbours.empty() ? kPackages : flags.neighbours,
                     ',', absl::SkipEmpty());
  return absl::OkStatus();
}

// Tells --json too of a command line that is wrong: an older result there
// would be taken for this one's.
void WriteMistake(const Args& args, const absl::Status& mistake,
                  const DemoFlags& flags, DemoOptions& options) {
  const std::string file = JsonFileOf(args);
  JsonLines json;
  if (!json.Open(file.empty() ? options.json : file).ok()) return;
  Complete(flags, options).IgnoreError();  // as far as it can be told
  DemoResult result;
  result.error = std::string(mistake.message());
  json.Write(ResultJson(options, result));
}

}  // namespace

int RunDemo(const Args& args) {
  DemoOptions options;
  DemoFlags flags;
  Config config("paramo demo",
                "a local cluster, a real training job on it, and a verdict");
  config.OptionalPositional(
      "job", flags.name,
      "fashion (images, the default), ctr (synthetic clicks) or debgraph "
      "(Debian package dependencies)");
  config.Int("servers", options.cluster.servers, {1, 64}, "server processes");
  config.Int("replicas", options.cluster.replicas, {0, 7},
             "replicas of every shard; 0: two, or one on one server");
  config.Switch("kill-one", options.kill_one,
                "kill -9 a server in mid-run; done unless --no-kill");
  config.Switch("no-kill", options.no_kill, "let every server live");
  config.Switch("kill-worker", options.kill_worker,
                "kill -9 a worker in mid-run");
  config.Choice("strategy", options.job.strategy, {"ps", "allreduce", "hybrid"},
                "where gradients are summed");
  config.Switch("snapshot-and-restore", options.snapshot_and_restore,
                "also destroy and restore a cluster in mid-run");
  config.Int("workers", options.job.workers, {1, 64}, "worker processes");
  config
      .Text("sync", flags.sync,
            "bsp, bsp+1, ssp:2 or async (docs/consistency.md); default: bsp, "
            "but async for debgraph")
      .Unit("POLICY");
  config.Int("epochs", flags.epochs, {0, 1000},
             "passes over the data; 0: 5, but 10 for debgraph");
  config.Int("local-steps", flags.local_steps, {0, 64},
             "fashion: average the workers' models every N steps; 0: average "
             "gradients");
  config.Choice("outer", flags.outer, {"sgd", "nesterov"},
                "outer rule of --local-steps");
  config.Number("slow-factor", options.job.slow_factor, {1, 1000},
                "slow one worker by this factor");
  config
      .Int("shards", options.cluster.shards, {0, kShardsMax},
           "shards, a power of two")
      .Default("8 for each server");
  config
      .Text("json", options.json,
            "write JSON Lines here, the result last; - is stdout")
      .Unit("FILE");
  config
      .Text("data", options.job.data,
            "fashion: folder of the data set; debgraph: a file of what "
            "`apt-cache dumpavail` prints")
      .Unit("PATH");
  config
      .Text("neighbours", flags.neighbours,
            "debgraph: show packages similar to these")
      .Unit("NAMES");
  config.Text("dir", options.cluster.dir, "keep data and logs in this folder")
      .Unit("DIR");
  config.Check([&] { return options.cluster.Check(); });
  config.Check([&] { return Complete(flags, options); });
  config.Check([&]() -> absl::Status {
    if (!options.kill_one || options.kills()) return absl::OkStatus();
    return absl::InvalidArgumentError(
        options.no_kill
            ? "--kill-one and --no-kill: give one of them"
            : "--kill-one with one replica would stop the training until the "
              "server is back; give --replicas 2 and --servers 2 or more");
  });
  config.Example("paramo demo");
  config.Example("paramo demo debgraph --neighbours python3,git,gimp");
  config.Example("paramo demo --epochs 2 --json - | tail -1");
  if (auto status = config.ParseMain(args)) {
    if (!config.mistake().ok()) {
      WriteMistake(args, config.mistake(), flags, options);
    }
    return *status;
  }

  JsonLines json;
  if (absl::Status opened = json.Open(options.json); !opened.ok()) {
    return Fail(opened);
  }
  std::FILE* out = options.json == "-" ? stderr : stdout;
  ProgressPrinter printer(out);
  DemoResult result;
  const absl::Status status = Demo(options, printer, json, result);
  result.error = std::string(status.message());
  if (status.ok()) {
    std::fputs(result.neighbours.c_str(), out);
    std::fputs(Verdict(options, result).c_str(), out);
  }
  std::fflush(out);
  json.Write(ResultJson(options, result));
  if (!status.ok()) return Fail(status);
  return result.pass ? kExitOk : kExitFailure;
}

}  // namespace paramo::cli
