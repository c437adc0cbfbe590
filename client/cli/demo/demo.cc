// `paramo demo`: a local cluster, a real job on it, and a verdict against the
// same model trained in one process.
#include <cstdio>
#include <filesystem>
#include <functional>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/time/clock.h"
#include "client/cli/commands.h"
#include "client/cli/demo/demo_clicks.h"
#include "client/cli/demo/demo_compress.h"
#include "client/cli/demo/demo_gossip.h"
#include "client/cli/demo/demo_graph.h"
#include "client/cli/demo/demo_job.h"
#include "client/cli/demo/demo_options.h"
#include "client/cli/demo/demo_report.h"
#include "client/cli/demo/demo_restore.h"
#include "client/cli/demo/demo_run.h"
#include "client/cli/demo/json_lines.h"
#include "client/cli/demo/progress.h"
#include "client/cli/interrupt.h"
#include "client/cli/local/local_cluster.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo::cli {
namespace {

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
    PARAMO_RETURN_IF_ERROR(WriteSyntheticClicks(job.clicks, job.data));
  }
  PARAMO_ASSIGN_OR_RETURN(std::string job_file, DemoJobFile(job));
  printer.Note(absl::StrFormat("starting %d servers", options.cluster.servers));
  PARAMO_ASSIGN_OR_RETURN(
      auto cluster,
      LocalCluster::Start(options.cluster, *workplace, interrupt));
  printer.Note(cluster->Processes().Table());
  printer.Note("dashboard: " + cluster->dashboard_url());
  const auto write_json = [&](const std::string& line) { json.Write(line); };
  {
    DemoRun run(job, *workplace, *cluster, interrupt, printer, write_json);
    if (options.kills()) run.KillOne();
    if (options.kill_worker) run.KillOneWorker();
    PARAMO_RETURN_IF_ERROR(run.Train(job_file, result));
    PARAMO_RETURN_IF_ERROR(run.Reference(result));
  }
  if (job.compresses()) {
    PARAMO_RETURN_IF_ERROR(TrainUncompressed(job, options, *workplace,
                                             interrupt, printer, result));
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
                     options.neighbours, cluster->tls()));
  }
  return absl::OkStatus();
}

// Tells --json too of a command line that is wrong: an older result there
// would be taken for this one's.
void WriteMistake(const Args& args, const absl::Status& mistake,
                  const DemoOptions& options) {
  const std::string file = JsonFileOf(args);
  JsonLines json;
  if (!json.Open(file.empty() ? options.json : file).ok()) return;
  DemoResult result;
  result.error = std::string(mistake.message());
  json.Write(ResultJson(options, result));
}

}  // namespace

int RunDemo(const Args& args) {
  if (!args.empty() && args[0] == "federated") {
    return RunFederatedDemo({args.begin() + 1, args.end()});
  }
  DemoOptions options;
  absl::Status mistake;
  if (auto status = ParseDemoOptions(args, options, mistake)) {
    if (!mistake.ok()) WriteMistake(args, mistake, options);
    return *status;
  }

  JsonLines json;
  if (absl::Status opened = json.Open(options.json); !opened.ok()) {
    return Fail(opened);
  }
  std::FILE* out = options.json == "-" ? stderr : stdout;
  ProgressPrinter printer(out);
  DemoResult result;
  const auto run = options.job.strategy == "gossip" ? GossipDemo : Demo;
  const absl::Status status = run(options, printer, json, result);
  result.error = std::string(status.message());
  if (status.ok()) {
    std::fputs(result.neighbours.c_str(), out);
    std::fputs(Verdict(options, result).c_str(), out);
    std::fputs(NextSteps(result.pass).c_str(), out);
  }
  std::fflush(out);
  json.Write(ResultJson(options, result));
  if (!status.ok()) return Fail(status);
  return result.pass ? kExitOk : kExitFailure;
}

}  // namespace paramo::cli
