// paramo-worker: trains a built-in model on a job's data.
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <new>

#include "common/base/cpu.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/parent_watch.h"
#include "common/base/resources.h"
#include "common/base/status.h"
#include "common/config/config.h"
#include "common/config/paths.h"
#include "common/tls/flags.h"
#include "common/versions/days.h"
#include "worker/data/files/s3_location.h"
#include "worker/data/stop_request.h"
#include "worker/job/job_columns.h"
#include "worker/job_start.h"
#include "worker/preflight.h"
#include "worker/setting_warnings.h"
#include "worker/step/stored/staged_weights.h"
#include "worker/worker.h"

namespace paramo {
namespace {

[[noreturn]] void ExitOutOfMemory(const char* advice) {
  std::fprintf(stderr, "paramo-worker: out of memory; %s\n", advice);
  std::_Exit(kExitFailure);
}

std::new_handler OutOfMemoryHandler(const WorkerOptions& options) {
  if (options.reference) {
    return [] {
      ExitOutOfMemory(
          "--reference holds a row for every key, and its optimizer state, in "
          "this process; train on a cluster with --address, or make the model "
          "smaller (model.dim, model.layers, fewer columns)");
    };
  }
  if (!options.predict_file.empty()) {
    return [] {
      ExitOutOfMemory(
          "--load-weights holds the whole model in this process; to predict "
          "from a cluster's tables, use --address");
    };
  }
  return [] {
    ExitOutOfMemory(
        "reduce data.global_batch, or split the model over more workers "
        "(docs/strategies/strategies.md)");
  };
}

void AddPredictFlags(Config& config, WorkerOptions& options) {
  config
      .Text("predict", options.predict_file,
            "print each example's score (docs/train/data.md)")
      .Unit("FILE")
      .FlagOnly();
  config
      .Text("load-weights", options.load_file,
            "saved weights to predict with or to train further")
      .Unit("FILE")
      .FlagOnly();
  config
      .Text("model", options.model_prefix,
            "predict with this model of the cluster or of --store")
      .Unit("NAME")
      .FlagOnly();
  config
      .Text("store", options.store, "predict with a version in this store")
      .Unit("URL")
      .FlagOnly();
  config
      .Text("model-version", options.model_version,
            "a number, an alias or `latest`; default production")
      .Unit("VERSION")
      .FlagOnly();
  config
      .Text("id", options.id_column,
            "print this column beside each score, or `none`")
      .Unit("COLUMN")
      .FlagOnly();
  config
      .Switch("record-schema", options.record_schema,
              "instead of training, store the schema of this job file and its "
              "data in a model from release 0.2.0")
      .FlagOnly()
      .Rare();
  config.Check([&options]() -> absl::Status {
    const bool predicts = !options.predict_file.empty();
    if (options.record_schema &&
        (predicts || options.reference || !options.weights_file.empty())) {
      return absl::InvalidArgumentError(
          "--record-schema takes only --job and --address");
    }
    const bool names_model = !options.model_prefix.empty();
    if (!predicts && (names_model || !options.id_column.empty())) {
      return absl::InvalidArgumentError("--model and --id need --predict");
    }
    if (names_model && !options.load_file.empty()) {
      return absl::InvalidArgumentError(
          "give either --model or --load-weights");
    }
    if (options.store.empty() && !options.model_version.empty()) {
      return absl::InvalidArgumentError("--model-version needs --store");
    }
    if (!options.store.empty() && (!predicts || !options.load_file.empty())) {
      return absl::InvalidArgumentError(
          "--store needs --predict, and excludes --load-weights");
    }
    if (predicts &&
        (options.reference || !options.weights_file.empty() ||
         (options.load_file.empty() && options.store.empty() &&
          options.addresses.empty()))) {
      return absl::InvalidArgumentError(
          "--predict does not train: give it --load-weights, --store or "
          "--address, and neither --reference nor --save-weights");
    }
    return absl::OkStatus();
  });
}

// Checks the flags whose meaning depends on the job's strategy.
absl::Status CheckStrategyFlags(const WorkerOptions& options,
                                const JobFile& job) {
  const bool predicts = !options.predict_file.empty();
  if (job.strategy == Strategy::kGossip && !predicts && !options.reference) {
    return absl::OkStatus();
  }
  if (!predicts && !options.load_file.empty() &&
      (!job.continues() || options.record_schema)) {
    return absl::InvalidArgumentError(
        "--load-weights needs --predict or a gossip worker, or a logistic or "
        "deepfm model that is not federated");
  }
  if (options.reference) return absl::OkStatus();
  if (job.release.is_set() && !predicts &&
      !(options.load_file.empty() && options.weights_file.empty())) {
    return absl::InvalidArgumentError(
        "with `release`, a day starts from a version and ends with one; omit "
        "--load-weights and --save-weights");
  }
  if (!options.seeds.empty()) {
    return absl::InvalidArgumentError(
        "--seeds needs `strategy: gossip` in the job file");
  }
  if ((!predicts || options.load_file.empty()) && options.store.empty() &&
      options.addresses.empty()) {
    return absl::InvalidArgumentError(
        "--address HOST:PORT (or PARAMO_ADDRESS) is required, unless with "
        "--reference or strategy gossip");
  }
  if (options.json_file.empty()) return absl::OkStatus();
  if (predicts || options.record_schema ||
      job.strategy == Strategy::kFederated) {
    return absl::InvalidArgumentError(
        "--json does not apply to --predict, --record-schema or strategy "
        "federated");
  }
  if (options.json_file == "-") return absl::OkStatus();
  return CheckCanWriteFile("--json", options.json_file);
}

struct DayFlags {
  void AddTo(Config& config) {
    config.Text("day", day, "the name of the day, instead of release.day")
        .Unit("NAME")
        .FlagOnly();
    config
        .Text("accept", accept,
              "promote this day despite the gate or a rollback")
        .Unit("DAY")
        .FlagOnly();
  }

  absl::Status ApplyTo(ReleaseSettings& release) const {
    if (day.empty() && accept.empty()) return absl::OkStatus();
    if (!release.is_set()) {
      return absl::InvalidArgumentError(
          "--day and --accept need the section `release` in the job file");
    }
    release.accepted_day = accept;
    if (day.empty()) return absl::OkStatus();
    release.day = day;
    return Annotate(versions::CheckDayName(day), "--day");
  }

  std::string day;
  std::string accept;
};

// Reads the job file, if there is one, into `options`.
absl::Status LoadJob(const std::string& file, const std::string& cache_dir,
                     const DayFlags& day, WorkerOptions& options) {
  if (!file.empty()) {
    PARAMO_ASSIGN_OR_RETURN(options.job, ReadJobFile(file));
  }
  options.job.cache_dir = cache_dir;
  PARAMO_RETURN_IF_ERROR(day.ApplyTo(options.job.release));
  return CheckStrategyFlags(options, options.job);
}

int Main(int argc, char** argv) {
  std::signal(SIGXFSZ, SIG_IGN);  // the failed write names its file instead
  WorkerOptions options;
  std::string job_file;
  std::string log_level = "info";
  std::string device = "cpu";
  std::string cache_dir = options.job.cache_dir;
  absl::Duration lease = absl::FromChrono(options.job.lease);
  DayFlags day;
  int threads = 0;
  int parent_fd = -1;

  Config config("paramo-worker",
                "trains a built-in model from a job file, or predicts with it");
  config.Text("job", job_file, "the job file (docs/reference/job_file.md)").Unit("FILE");
  config.Addresses("address", options.addresses,
                   "the coordinator's address; default $PARAMO_ADDRESS");
  config.Text("site", options.site, "strategy federated: train as this site")
      .Unit("NAME");
  config.Addresses("seeds", options.seeds,
                   "strategy gossip: the addresses of some peers");
  config
      .Text("device", device,
            "cpu, auto, cuda, cuda:N, or several GPUs as in cuda:0,1 "
            "(docs/train/gpu.md)")
      .Unit("DEVICE");
  config.Int("threads", threads, {0, Threads::kCountMax},
             "to parse and compute, up to 64; 0 is all");
  config.Address("listen", options.network.listen,
                 "other workers connect here; automatic by default");
  config
      .Text("advertise", options.network.advertise,
            "the address that others use, if not --listen")
      .Unit("HOST:PORT");
  tls::DeclareDirectory(config, options.tls);
  config.Switch("insecure-listen", options.network.insecure_listen,
                "without TLS, serve every local user and every host");
  config
      .Text("save-weights", options.weights_file,
            "write the weights as .npz or .safetensors, also to S3")
      .Unit("FILE");
  config
      .Switch("reference", options.reference,
              "train without a cluster, in the same rounds as bsp")
      .FlagOnly();
  config
      .Text("json", options.json_file,
            "write the results of training; - is stdout")
      .Unit("FILE")
      .FlagOnly();
  day.AddTo(config);
  AddPredictFlags(config, options);
  config.Text("cache-dir", cache_dir, "the directory for temporary data")
      .Unit("DIR");
  config
      .Text("trace-dir", options.trace_dir,
            "write a Chrome trace to this directory")
      .Unit("DIR");
  config.Duration("lease", lease,
                  {absl::Milliseconds(kWorkerLeaseMsMin), absl::Minutes(10)},
                  "a worker that is silent for this long is dead")
      .Default("the job's, or the coordinator's --worker-lease")
      .Rare()
      .value = "derived";  // for --show-config
  config.Number("slow-factor", options.slow_factor, {1, 1000},
                "slow computation down by this factor, for experiments").Rare();
  config.Choice("log-level", log_level, {"debug", "info", "warning", "error"},
                "the lowest level to log");
  config
      .Int("parent-fd", parent_fd, {-1, 1 << 20}, "stop when this pipe closes")
      .FlagOnly()
      .Hidden();
  config.Example("paramo-worker --job fashion.yaml --address 127.0.0.1:7700");
  config.Example("paramo-worker --job fashion.yaml --reference");
  config.Example("paramo-worker --predict new.csv --load-weights model.npz");
  config.Check([&]() -> absl::Status {
    if (job_file.empty() && options.predict_file.empty()) {
      return absl::InvalidArgumentError("--job FILE is required");
    }
    if (job_file.empty() && options.load_file.empty() &&
        options.model_prefix.empty()) {
      return absl::InvalidArgumentError(
          "--predict needs --model NAME, --job FILE or --load-weights FILE");
    }
    absl::StatusOr<DeviceChoice> choice = DeviceChoice::Parse(device);
    if (!choice.ok()) return Annotate(choice.status(), "--device");
    options.device = *std::move(choice);
    return absl::OkStatus();
  });
  config.Preflight([&]() -> absl::Status {
    SetLog(LogLevel::kWarning, "worker");
    PARAMO_RETURN_IF_ERROR(LoadJob(job_file, cache_dir, day, options));
    PARAMO_RETURN_IF_ERROR(PreflightWorker(options, job_file));
    WarnAboutSettings(options);
    return absl::OkStatus();
  });
  if (auto status = config.ParseMain(argc, argv)) return *status;
  const bool has_job = !options.reference && options.predict_file.empty();
  RemoveEarlierResult(options.json_file);
  CatchStopSignals(has_job ? StopExit::kWithStatus1 : StopExit::kBySignal);
  std::set_new_handler(OutOfMemoryHandler(options));
  if (const absl::Status valid = LoadJob(job_file, cache_dir, day, options);
      !valid.ok()) {
    std::fprintf(stderr, "paramo-worker: %s\n", ToString(valid).c_str());
    return kExitConfig;
  }
  options.job.lease = absl::ToChronoMilliseconds(lease);
  options.job.threads = Threads(
      threads > 0 ? threads : std::min(AvailableCpus(), Threads::kCountMax));

  LogLevel level = LogLevel::kInfo;
  ParseLogLevel(log_level, level);
  SetLog(level, "worker");
  absl::Status status = CheckCpu();
  status.Update(CheckFederatedFlags(options));
  status.Update(CheckOutputPaths(options, job_file));
  if (has_job) status.Update(CheckTrainingFlags(options));
  if (status.ok()) WarnAboutSettings(options);
  // Small data needs no cache, so this is no error.
  if (const auto usable = CheckCanWriteDirectory("--cache-dir", cache_dir);
      status.ok() && !usable.ok()) {
    LogWarning("%s; larger data will fail", usable.message());
  }
  StagedWeights staged(cache_dir);
  if (status.ok()) status = staged.StageInput(options.load_file);
  // A gossip worker also saves while it trains.
  if (status.ok() && (options.job.strategy != Strategy::kGossip ||
                      IsS3Url(options.weights_file))) {
    status = staged.StageOutput(options.weights_file);
  }
  // In other jobs, patterns depend on the model that is continued.
  if (status.ok() && options.predict_file.empty() &&
      (options.record_schema || !options.job.continues())) {
    status = ExpandColumnPatterns(options.job);
  }
  WorkerEnd end;
  if (status.ok() && !options.predict_file.empty()) {
    status = RunPrediction(options);
  } else if (status.ok()) {
    ParentWatch parent(
        parent_fd, options.reference ? absl::ZeroDuration() : absl::Seconds(5),
        [] { StopFlag() = true; });
    status = options.reference ? RunReference(options)
                               : RunWorker(options, StopFlag(), end);
  }
  if (has_job && !end.is_reported && !status.ok() && !StopFlag()) {
    ReportFailedStart(options, status);
  }
  status = staged.Finish(std::move(status));
  if (status.ok() && !options.json_file.empty() && !options.reference &&
      options.job.strategy != Strategy::kGossip &&
      !options.job.release.is_set()) {
    status = Annotate(WriteClusterResult(options), "--json");
  }
  if (status.ok()) return kExitOk;
  std::fprintf(stderr, "paramo-worker: %s\n", ToString(status).c_str());
  return end.is_refused ? kExitNotPromoted : kExitFailure;
}

}  // namespace
}  // namespace paramo

int main(int argc, char** argv) { return paramo::Main(argc, argv); }
