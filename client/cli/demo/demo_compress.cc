#include "client/cli/demo/demo_compress.h"

#include "common/base/status.h"
#include "paramo/compression.h"

namespace paramo::cli {

// Workers refuse these too, but only after the cluster has started.
absl::Status CheckDemoCompression(const DemoJob& job) {
  if (!job.compresses()) return absl::OkStatus();
  const auto refuse = [](const std::string& reason) {
    return absl::InvalidArgumentError("--compress: " + reason);
  };
  const Result<Compression> method = Compression::Parse(job.compress);
  if (!method.ok()) return refuse(method.status().message());
  const bool reduces = job.strategy == "allreduce" || job.strategy == "hybrid";
  if (!reduces && job.strategy != "ps") {
    return refuse(
        "only the strategies ps, allreduce and hybrid compress gradients");
  }
  if (reduces && method->needs_servers()) {
    return refuse(
        "an all-reduce cannot sum top-k or sign gradients; use powersgd:RANK, "
        "f16 or bf16");
  }
  if (job.name == "debgraph" && job.compress != "f16" &&
      job.compress != "bf16") {
    return refuse("debgraph has no dense layers; use f16 or bf16");
  }
  if (!reduces && method->kind == Compression::Kind::kPowerSgd) {
    return refuse(
        "PowerSGD needs two all-reduces per step; add --strategy allreduce "
        "(hybrid for ctr)");
  }
  return absl::OkStatus();
}

absl::Status TrainUncompressed(DemoJob job, const DemoOptions& options,
                               Workplace& workplace, Interrupt& interrupt,
                               ProgressPrinter& printer, DemoResult& result) {
  printer.Note("training again without compression, to compare");
  job.compress = "none";
  PARAMO_ASSIGN_OR_RETURN(const std::string job_file, DemoJobFile(job));
  LocalClusterOptions fresh = options.cluster;
  fresh.dir = workplace.directory() + "/uncompressed";
  PARAMO_ASSIGN_OR_RETURN(const auto cluster,
                          LocalCluster::Start(fresh, workplace, interrupt));
  DemoRun run(job, workplace, *cluster, interrupt, printer,
              [](const std::string&) {});
  if (options.kills()) run.KillOne();
  if (options.kill_worker) run.KillOneWorker();
  DemoResult plain;
  PARAMO_RETURN_IF_ERROR(run.Train(job_file, plain));
  result.uncompressed_metric = plain.metric;
  result.uncompressed_push_bytes = plain.push_bytes;
  return absl::OkStatus();
}

}  // namespace paramo::cli
