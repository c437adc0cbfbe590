// The description of a training job: one YAML file, the same on every worker.
// docs/reference/job_file.md is its reference; this reads and checks it.
#pragma once

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/features/example.h"
#include "common/model/feature_model.h"
#include "common/threads/threads.h"
#include "paramo/job.h"
#include "worker/data/shares/batch_plan.h"
#include "worker/job/job_compress.h"
#include "worker/job/job_federated.h"
#include "worker/job/job_gossip.h"
#include "worker/job/job_parallel.h"
#include "worker/job/job_release.h"

namespace paramo {

// Workers take `local_steps` steps of sgd each before a round, and the round
// averages their models (docs/train/consistency.md).
struct Averaging {
  size_t local_steps = 1;
  std::string rule;                           // on the average; empty: none
  std::map<std::string, double> rule_params;  // lr is always there
};

// Where gradients are summed and applied (docs/strategies/strategies.md).
enum class Strategy {
  kPs,
  kAllReduce,
  kHybrid,
  kFederated,
  kGossip,
  kPipeline,
  kTensor,
};

// The only value of the optional key `version`.
inline constexpr int kJobFileVersion = 3;

struct JobFile {
  std::string job;
  Sync sync;
  // How many of its own latest steps a worker's parameters may lack.
  size_t prefetch_staleness = 0;
  Strategy strategy = Strategy::kPs;
  uint64_t checkpoint_steps = 200;  // unused by ps
  FederatedSettings federated;
  GossipSettings gossip;
  ParallelSettings parallel;
  CompressSettings compress;
  size_t epochs = 0;
  uint64_t seed = 1;
  size_t workers = 0;

  std::string data_format;  // data.format
  std::string data_dir;     // of idx
  std::string data_file;    // of the others
  Partition partition = Partition::kRandom;
  size_t global_batch = 0;  // examples of one round, over all workers
  size_t batches_per_data_shard = 4;

  std::string model_kind;      // "mlp" or "softmax"; "logistic"; "link"
  std::vector<size_t> layers;  // dense: inputs, hidden layers, classes
  size_t dim = 32;             // link: floats of a row
  size_t negatives = 5;        // link: per edge

  // For the models "logistic" and "deepfm".
  std::string test_file;
  ExampleFormat example_format;
  FeatureModelOptions feature_model;
  double l2 = 0;           // model.l2
  size_t patience = 0;     // early_stopping.patience, in epochs; 0 is off
  bool keep_best = false;  // early_stopping.keep
  std::string cache_dir = "/var/tmp";  // from --cache-dir
  std::chrono::milliseconds lease{0};  // from --lease; 0: the job's
  Threads threads;                     // from --threads

  std::string rule;
  std::map<std::string, double> rule_params;  // what the file sets
  // Set for a stored model whose ftrl state has the scale of version 1.
  bool ftrl_takes_means = false;
  bool tapers = false;  // see worker/model/taper.h
  Clipping clipping;
  Schedule schedule;
  Averaging averaging;

  std::string table_prefix;
  std::string push_codec = "f32";
  std::string table_storage = "f32";  // of embeddings
  size_t table_block = 4096;          // elements of one row of a dense tensor
  bool derives_blocks = false;        // overrides table_block in a cluster
  sdk::Durability durability = sdk::Durability::kLogged;
  // Admission, expiry and max_rows of sparse tables, if the file sets them.
  TableChanges row_limits;

  ReleaseSettings release;
  RunIdentity run;  // set by the worker

  std::string text;  // the file itself

  // The entry of `model_kind`; an empty entry while that name is not valid.
  const ModelKind& kind() const;
  // Whether the model's parameters are whole tensors.
  bool dense() const { return data_format.empty() || data_format == "idx"; }
  bool classifier() const { return !dense() && data_format != "debgraph"; }
  // Whether the model records how it reads data, and can start from a file.
  bool continues() const {
    return classifier() && strategy != Strategy::kFederated;
  }
  // The copies of the model that share a global batch.
  size_t replicas() const { return workers / parallel.parts; }
  size_t worker_batch() const { return global_batch / replicas(); }
  // What a worker's steps between two rounds take each.
  size_t step_examples() const {
    return worker_batch() / averaging.local_steps;
  }
  BatchPlan Plan(size_t examples) const;

  // Seed of the initializer of tensor or table `index`; never 0, which would
  // mean "any".
  uint64_t TensorSeed(size_t index) const;

  // Of a local step of the round at `clock`.
  float LocalRate(uint64_t clock) const;

  // Of the tables. Where models are averaged the contributions are sums of
  // gradients (worker/model/local_steps.h), so that the workers' learning rate
  // is a factor of the tables'.
  UpdateRule TableRule() const;

  // All that the file says of table PREFIX.`name`, the `index`-th; the model
  // says the rest.
  TableSpec SpecOf(const std::string& name, size_t index) const;

  // Of the tables that describe the model or the job. It is never kReplicated,
  // because a model cannot continue with a part of its description.
  sdk::Durability BookkeepingDurability() const;
};

// Errors: INVALID_ARGUMENT  "file:line:column: what is wrong and what to do"
absl::StatusOr<JobFile> ParseJobFile(absl::string_view text,
                                     absl::string_view file);

// Parses the definition of the stored job `name`, whose job file may have any
// version. Errors: as ParseJobFile.
absl::StatusOr<JobFile> ParseStoredJobFile(absl::string_view definition,
                                           absl::string_view name);

// Whether two job files have the same keys and values, apart from `version`.
// Text that is not YAML has no settings.
bool HaveSameSettings(absl::string_view first, absl::string_view second);

// Errors: those of the file system, and of ParseJobFile.
absl::StatusOr<JobFile> ReadJobFile(const std::string& file);

}  // namespace paramo
