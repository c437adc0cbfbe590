#include "client/cli/demo/demo_report.h"

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "client/cli/output.h"

namespace paramo::cli {
namespace {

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

std::string Stored(const DemoJob& job, const Footprint& footprint) {
  return absl::StrFormat(
      "%-20s %s%s; %s in memory per replica, largest server %s\n",
      "rows stored", Thousands(footprint.rows),
      job.storage == "f32" ? "" : ", embeddings as " + job.storage,
      HumanBytes(static_cast<double>(footprint.row_bytes)),
      HumanBytes(static_cast<double>(footprint.server_bytes_max)));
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

// Bytes that the workers sent without compression, per byte sent with it.
double CompressionRatio(const DemoResult& result) {
  return result.push_bytes == 0
             ? 0
             : static_cast<double>(result.uncompressed_push_bytes) /
                   static_cast<double>(result.push_bytes);
}

std::string Compared(const DemoJob& job, const DemoResult& result) {
  if (!job.compresses()) return "";
  return absl::StrFormat(
      "%-20s %.4f, %s pushed: %.1f times as much as %s\n", "uncompressed",
      result.uncompressed_metric,
      HumanBytes(static_cast<double>(result.uncompressed_push_bytes)),
      CompressionRatio(result), job.compress);
}

}  // namespace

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
       {"storage", options.job.storage},
       {"rows_stored", result.footprint.rows},
       {"row_bytes", result.footprint.row_bytes},
       {"server_bytes_max", result.footprint.server_bytes_max},
       {"pass", result.pass},
       {"error", result.error}});
  if (options.job.compresses()) {
    fields.insert(
        fields.end(),
        {{"compress", options.job.compress},
         {"compression_ratio", CompressionRatio(result)},
         {"uncompressed_metric", result.uncompressed_metric},
         {"uncompressed_push_bytes", result.uncompressed_push_bytes}});
  }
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
  return JsonObject(fields).Dump();
}

std::string Verdict(const DemoOptions& options, const DemoResult& result) {
  const bool cluster = options.cluster.servers > 0;
  std::string shards;
  for (const auto& server : result.shards_per_server) {
    absl::StrAppend(&shards, shards.empty() ? "" : ", ", server.first, " ",
                    server.second);
  }
  return absl::StrFormat(
      "\n%-20s %.4f   (%s, %d servers, %d workers, %s)\n"
      "%-20s %.4f   (one process, same batches)\n"
      "%-20s %+.4f  (%s)\n"
      "%s%-20s %.1f s, %s examples/s, %s pushed, %s pulled\n"
      "%s%s\n",
      result.metric_name, result.metric, Manner(options.job),
      options.cluster.servers, options.job.workers,
      result.deaths == 0 ? std::string("no worker died")
                         : absl::StrCat("deaths: ", result.deaths),
      "reference", result.reference_metric, "difference",
      result.metric - result.reference_metric, Allowed(options.job),
      cluster ? absl::StrFormat("%-20s %s\n", "shards", shards) : "",
      "training", result.seconds,
      Thousands(static_cast<uint64_t>(result.examples_per_second)),
      HumanBytes(static_cast<double>(result.push_bytes)),
      HumanBytes(static_cast<double>(result.pull_bytes)),
      Compared(options.job, result) +
          (cluster ? Stored(options.job, result.footprint) + Witnessed(result)
                   : "") +
          Restored(result.restore),
      result.pass ? "PASS" : "FAIL");
}

std::string NextSteps(bool pass) {
  if (!pass) {
    return "\nTo keep the logs of all processes, run this command again with "
           "--dir DIR.\n";
  }
  return "\nNext steps:\n"
         "  try other models and failures   run this command with --help\n"
         "  start a cluster by hand         docs/start/by_hand.md\n"
         "  train on your own data          docs/train/data.md\n"
         "  train from PyTorch              docs/train/pytorch.md\n"
         "  train from C++                  docs/train/cpp.md\n";
}

}  // namespace paramo::cli
