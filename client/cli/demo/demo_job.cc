#include "client/cli/demo/demo_job.h"

#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cmath>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/strings/str_join.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/config/json.h"
#include "common/config/value.h"
#include "paramo/job.h"

namespace paramo::cli {
namespace {

constexpr char kFashionDir[] = "/usr/share/datasets/fashion-mnist";

// Examples of a round, all workers together.
constexpr uint32_t kFashionBatch = 128;
constexpr uint32_t kClicksBatch = 512;
constexpr uint32_t kGraphBatch = 1024;

// The nearest multiple above, so that every worker gets the same share.
uint32_t BatchFor(const DemoJob& job, uint32_t batch) {
  return (batch + job.workers - 1) / job.workers * job.workers;
}

// The optimizer below was chosen for a steady end: adagrad's falling steps and
// short data shards (few rounds in which only some workers still have data)
// give a test accuracy of 0.877 to 0.879 after 5 epochs over three seeds;
// momentum and adam at rates that learn as fast end anywhere from 0.84 to 0.88.

absl::Status CheckImages(const std::string& dir) {
  for (const char* file :
       {"train-images-idx3-ubyte", "train-labels-idx1-ubyte",
        "t10k-images-idx3-ubyte", "t10k-labels-idx1-ubyte"}) {
    const std::string path = absl::StrCat(dir, "/", file);
    if (::access(path.c_str(), R_OK) != 0 &&
        ::access((path + ".gz").c_str(), R_OK) != 0) {
      return absl::NotFoundError(absl::StrCat(
          Printable(path),
          "[.gz] is missing; install the data (apt-get install "
          "dataset-fashion-mnist) or name its folder with --data"));
    }
  }
  return absl::OkStatus();
}

// What both jobs have in common.
std::string Head(const DemoJob& job) {
  return absl::StrFormat(
      "job: %s\n"
      "sync: %s\n"
      "epochs: %d\n"
      "seed: 1\n"
      "workers: %d\n%s%s%s",
      job.name, job.sync, job.epochs, job.workers,
      job.strategy == "ps" ? "" : "strategy: " + job.strategy + "\n",
      job.compresses() ? "compress: " + JsonString(job.compress) + "\n" : "",
      job.storage == "f32" ? "" : "tables: {storage: " + job.storage + "}\n");
}

constexpr char kFashionOptimizer[] =
    "optimizer:\n"
    "  rule: adagrad\n"
    "  lr: 0.01\n";

// A step of sgd learns as fast here as one of adagrad above. The outer step of
// nesterov is as large in the long run, lr / (1 - momentum) = 1, as that of
// sgd.
std::string FashionAveraging(const DemoJob& job) {
  return absl::StrFormat(
      "optimizer:\n"
      "  rule: sgd\n"
      "  lr: 0.1\n"
      "averaging:\n"
      "  local_steps: %d\n"
      "  rule: %s\n",
      job.local_steps,
      job.outer == "nesterov" ? "nesterov\n  lr: 0.5\n  momentum: 0.5"
                              : job.outer);
}

// The model has three layers. Further workers form further pipelines.
uint32_t FashionStages(const DemoJob& job) {
  return job.workers % 3 == 0 ? 3 : 2;
}

std::string FashionPipeline(const DemoJob& job) {
  if (job.strategy != "pipeline") return "";
  return absl::StrFormat("pipeline: {stages: %d, micro_batches: 4}\n",
                         FashionStages(job));
}

// Paths are JSON strings, which are YAML strings.
absl::StatusOr<std::string> FashionFile(const DemoJob& job) {
  PARAMO_ASSIGN_OR_RETURN(const std::string dir, FindFashionData(job.data));
  // Steps as large as without averaging, and data shards too.
  const uint32_t steps = std::max<uint32_t>(1, job.local_steps);
  return absl::StrFormat(
      "%s"
      "data:\n"
      "  format: idx\n"
      "  dir: %s\n"
      "  global_batch: %d\n"
      "  batches_per_data_shard: %d\n"
      "model:\n"
      "  kind: mlp\n"
      "  layers: [784, 256, 128, 10]\n"
      "%s",
      Head(job) + FashionPipeline(job), JsonString(dir),
      BatchFor(job, kFashionBatch) * steps, std::max<uint32_t>(1, 4 / steps),
      job.local_steps > 0 ? FashionAveraging(job) : kFashionOptimizer);
}

absl::StatusOr<std::string> GraphFile(const DemoJob& job) {
  if (::access(job.data.c_str(), R_OK) != 0) {
    return ErrnoStatus(errno,
                       absl::StrCat("cannot read ", Printable(job.data)));
  }
  return absl::StrFormat(
      "%s"
      "data:\n"
      "  format: debgraph\n"
      "  file: %s\n"
      "  global_batch: %d\n"
      "  batches_per_data_shard: 4\n"
      "model:\n"
      "  kind: link\n"
      "  dim: 32\n"
      "  negatives: 5\n"
      "optimizer:\n"
      "  rule: adagrad\n"
      "  lr: 0.1\n",
      Head(job), JsonString(job.data), BatchFor(job, kGraphBatch));
}

std::string ClicksFile(const DemoJob& job) {
  return absl::StrFormat(
      "%s"
      "data:\n"
      "  format: csv\n"
      "  file: %s\n"
      "  label: clicked\n"
      "  numeric: [position]\n"
      "  categorical: [%s]\n"
      "  scaling: standard\n"
      "  global_batch: %d\n"
      "model: {kind: deepfm, dim: 8, hidden: [64, 32]}\n"
      "optimizer: {rule: adagrad, lr: 0.03}\n",
      Head(job), JsonString(job.data),
      absl::StrJoin(ClickCategories(job.clicks), ", "),
      BatchFor(job, kClicksBatch));
}

}  // namespace

absl::StatusOr<std::string> FindFashionData(const std::string& given) {
  std::string dir = given.empty() ? kFashionDir : given;
  PARAMO_RETURN_IF_ERROR(CheckImages(dir));
  return dir;
}

absl::StatusOr<DemoJob> FindDemoJob(const std::string& name) {
  DemoJob job;
  job.name = name;
  if (name == "ctr" || name == "fashion") return job;
  if (name == "debgraph") {
    // Few rows are touched twice at the same time: nothing is won by waiting.
    job.sync = "async";
    job.epochs = 10;
    return job;
  }
  if (name == "federated") {
    return absl::InvalidArgumentError(
        "put the flags after `paramo demo federated`");
  }
  const std::string suggestion =
      Suggest(name, {"fashion", "debgraph", "ctr", "federated"});
  return absl::InvalidArgumentError(absl::StrCat(
      "there is no demo `", Printable(name, 64), "`",
      suggestion.empty() ? "; there are: fashion, debgraph, ctr, federated"
                         : suggestion));
}

absl::Status CheckDemoJob(const DemoJob& job) {
  const Result<Sync> sync = Sync::Parse(job.sync);
  if (!sync.ok()) {
    return absl::InvalidArgumentError(
        absl::StrCat("--sync: ", sync.status().message()));
  }
  // The coordinator refuses these too, but only once all is started.
  if (sync->backup_workers >= job.workers || sync->quorum > job.workers) {
    return absl::InvalidArgumentError(
        absl::StrCat("--sync: ", job.sync,
                     " needs more workers than --workers ", job.workers));
  }
  const char* demo = job.strategy == "hybrid" ? "ctr" : "fashion";
  const bool gossip = job.strategy == "gossip";
  const bool sync_fits = job.sync == "bsp" || (gossip && job.sync == "async");
  if (job.strategy != "ps" && (job.name != demo || !sync_fits)) {
    return absl::InvalidArgumentError(
        absl::StrCat("--strategy ", job.strategy, " requires `paramo demo ",
                     demo, "` with --sync bsp", gossip ? " or async" : ""));
  }
  if (job.strategy == "pipeline" && job.workers % FashionStages(job) != 0) {
    return absl::InvalidArgumentError(
        "--strategy pipeline has 2 or 3 stages; --workers must be a multiple");
  }
  if (job.splits_model() && job.local_steps > 0) {
    return absl::InvalidArgumentError(
        "--local-steps needs the whole model in one worker; omit --strategy");
  }
  if (job.name == "ctr" && !job.data.empty()) {
    return absl::InvalidArgumentError(
        "--data: ctr generates its data; docs/train/data.md shows how to use "
        "yours");
  }
  if (job.name != "ctr" &&
      (job.clicks.ids > 0 ||
       job.clicks.examples != ClickOptions::kExamplesDefault)) {
    return absl::InvalidArgumentError(
        "--examples and --ids set the size of generated data; use them with "
        "`paramo demo ctr`");
  }
  if (job.name == "fashion" && job.storage != "f32") {
    return absl::InvalidArgumentError(
        "--storage applies to embeddings; use it with `paramo demo ctr` or "
        "`paramo demo debgraph`");
  }
  if (job.local_steps == 0) {
    return job.outer == "sgd" ? absl::OkStatus()
                              : absl::InvalidArgumentError(
                                    "--outer acts on the average of models: "
                                    "it goes with --local-steps");
  }
  if (job.name != "fashion") {
    return absl::InvalidArgumentError(
        "--local-steps: " + job.name +
        " pulls the rows of one step only; it goes "
        "with `paramo demo fashion`");
  }
  if (!sync->has_rounds()) {
    return absl::InvalidArgumentError(absl::StrCat(
        "--local-steps: models are averaged in rounds, which --sync ", job.sync,
        " does not have; use bsp, bsp+1 or round:2"));
  }
  return absl::OkStatus();
}

absl::StatusOr<std::string> DemoJobFile(const DemoJob& job) {
  PARAMO_RETURN_IF_ERROR(FindDemoJob(job.name).status());
  if (job.name == "ctr") return ClicksFile(job);
  return job.name == "debgraph" ? GraphFile(job) : FashionFile(job);
}

// Whether the job computes what the reference does, up to float32 rounding.
static bool MatchesReference(const DemoJob& job) {
  return job.sync == "bsp" && !job.compresses() && job.storage == "f32";
}

std::string Allowed(const DemoJob& job) {
  const std::string most = absl::StrFormat("%.4f", job.tolerance);
  return MatchesReference(job)
             ? absl::StrCat("allowed ", most)
             : absl::StrCat("allowed: at most ", most, " worse");
}

bool Passes(const DemoJob& job, double metric, double reference) {
  const double difference = metric - reference;
  if (!std::isfinite(difference)) return false;
  return MatchesReference(job) ? std::abs(difference) <= job.tolerance
                               : difference >= -job.tolerance;
}

}  // namespace paramo::cli
