#include "client/cli/demo/demo_options.h"

#include "absl/strings/str_split.h"
#include "client/cli/commands/table_spec.h"
#include "client/cli/demo/demo_compress.h"
#include "client/cli/demo/demo_gossip.h"
#include "common/base/limits.h"
#include "common/base/status.h"

namespace paramo::cli {
namespace {

// Known to many, and needed by enough others to have been learned well.
constexpr char kPackages[] =
    "firefox-esr,vim,libgtk-3-0,r-base-core,texlive-latex-base";

// Flags whose defaults depend on the demo.
struct DemoFlags {
  std::string name = "fashion";
  std::string sync;
  uint32_t epochs = 0;
  std::string neighbours;
};

void AddTrainingFlags(Config& config, DemoFlags& flags, DemoJob& job) {
  config.Int("workers", job.workers, {1, 64}, "worker processes");
  config.Choice("strategy", job.strategy,
                {"ps", "allreduce", "hybrid", "gossip", "pipeline", "tensor"},
                "see docs/strategies/strategies.md");
  config
      .Text("sync", flags.sync,
            "bsp, bsp+1, ssp:2 or async (docs/train/consistency.md)")
      .Unit("POLICY")
      .Default("bsp; async for debgraph");
  config
      .Text("compress", job.compress,
            "topk:0.01, sign, powersgd:4, f16 or bf16")
      .Unit("METHOD")
      .Default("");
  config.Int("epochs", flags.epochs, {0, 1000}, "passes over the data")
      .Default("5; 10 for debgraph");
}

void AddFaultFlags(Config& config, DemoOptions& options) {
  config
      .Switch("kill-one", options.kill_one,
              "kill -9 a server in mid-run; done unless --no-kill")
      .Rare();
  config.Switch("no-kill", options.no_kill, "do not kill a server in mid-run");
  config.Switch("kill-worker", options.kill_worker,
                "kill -9 a worker in mid-run");
  config.Switch("snapshot-and-restore", options.snapshot_and_restore,
                "also destroy and restore a cluster in mid-run");
  config
      .Number("slow-factor", options.job.slow_factor, {1, 1000},
              "slow one worker by this factor")
      .Rare();
}

// These flags always parse, but --help lists only those of the demo `topic`.
void AddPerDemoFlags(Config& config, const std::string& topic, DemoFlags& flags,
                     DemoJob& job) {
  const auto only = [&topic](const char* demo, Setting& setting) -> Setting& {
    return topic == demo ? setting : setting.Rare();
  };
  only("fashion", config.Int("local-steps", job.local_steps, {0, 64},
                             "average the workers' models every N steps"))
      .Default("");
  only("fashion", config.Choice("outer", job.outer, {"sgd", "nesterov"},
                                "outer rule of --local-steps"));
  only("debgraph", config.Text("neighbours", flags.neighbours,
                               "show packages similar to these"))
      .Unit("NAMES");
  only("ctr", config.Int("examples", job.clicks.examples, {1000, 1'000'000'000},
                         "clicks to generate"))
      .FlagOnly();
  only("ctr", config.Int("ids", job.clicks.ids,
                         {ClickOptions::kIdColumns, int64_t{1} << 40},
                         "add 8 columns that draw from N ids"))
      .Default("")
      .FlagOnly();
  only(topic == "ctr" ? "ctr" : "debgraph",
       config.Choice("storage", job.storage, StorageNames(),
                     "number format of embeddings"))
      .FlagOnly();
  Setting& data =
      config
          .Text("data", job.data,
                topic == "debgraph" ? "a file with `apt-cache dumpavail` output"
                                    : "location of the data set")
          .Unit("PATH");
  if (topic == "ctr") data.Rare();
}

absl::Status CompleteOptions(const DemoFlags& flags, DemoOptions& options) {
  PARAMO_ASSIGN_OR_RETURN(const DemoJob defaults, FindDemoJob(flags.name));
  DemoJob& job = options.job;
  job.name = defaults.name;
  job.sync = flags.sync.empty() ? defaults.sync : flags.sync;
  job.epochs = flags.epochs == 0 ? defaults.epochs : flags.epochs;
  PARAMO_RETURN_IF_ERROR(CheckDemoJob(job));
  PARAMO_RETURN_IF_ERROR(CheckDemoCompression(job));
  if (job.strategy == "gossip") {
    PARAMO_RETURN_IF_ERROR(CompleteGossipOptions(options));
  }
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

absl::Status CheckKillOne(const DemoOptions& options) {
  if (!options.kill_one || options.kills()) return absl::OkStatus();
  return absl::InvalidArgumentError(
      options.no_kill
          ? "--kill-one and --no-kill: give one of them"
          : "--kill-one with one replica would stop the training until the "
            "server is back; give --replicas 2 and --servers 2 or more");
}

}  // namespace

void AddDemoClusterFlags(Config& config, LocalClusterOptions& cluster) {
  config.Int("servers", cluster.servers, {1, 64}, "server processes");
  config.Int("replicas", cluster.replicas, {0, 7}, "replicas of every shard")
      .Default("2");
  config
      .Int("shards", cluster.shards, {0, kShardsMax}, "shards, a power of two")
      .Default("8 for each server")
      .Rare();
  config.Text("dir", cluster.dir, "keep data and logs in this folder")
      .Unit("DIR");
  config.Switch("tls", cluster.tls, "issue certificates and use mutual TLS")
      .FlagOnly();
  config.Check([&cluster] { return cluster.Check(); });
}

std::optional<int> ParseDemoOptions(const Args& args, DemoOptions& options,
                                    absl::Status& mistake) {
  const std::string topic =
      !args.empty() && FindDemoJob(args[0]).ok() ? args[0] : "";
  DemoFlags flags;
  Config config("paramo demo",
                "a local cluster, a real training job on it, and a verdict");
  config
      .OptionalPositional("job", flags.name,
                          "fashion (images, the default), ctr (synthetic "
                          "clicks), federated or debgraph "
                          "(Debian packages); `paramo demo JOB --help` lists a "
                          "job's own flags")
      .hidden = !topic.empty();
  AddDemoClusterFlags(config, options.cluster);
  Setting& memory_limit =
      config
          .Size("memory-limit", options.cluster.memory_limit,
                {int64_t{256} << 20, INT64_MAX}, "of each server, e.g. 2GiB")
          .Default("")
          .FlagOnly();
  if (topic != "ctr") memory_limit.Rare();
  AddTrainingFlags(config, flags, options.job);
  AddFaultFlags(config, options);
  AddPerDemoFlags(config, topic, flags, options.job);
  config
      .Text("json", options.json,
            "write JSON Lines here, the result last; - is stdout")
      .Unit("FILE");
  config.Check([&] { return CompleteOptions(flags, options); });
  config.Check([&] { return CheckKillOne(options); });
  config.Example("paramo demo debgraph --neighbours python3,git,gimp");
  config.Example("paramo demo --epochs 2 --json - | tail -1");
  const std::optional<int> exit_status = config.ParseMain(args);
  mistake = config.mistake();
  // The JSON result of a refused command still describes the job.
  if (!mistake.ok()) CompleteOptions(flags, options).IgnoreError();
  return exit_status;
}

}  // namespace paramo::cli
