#include "worker/job/job_file.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/config/file.h"
#include "common/config/yaml.h"
#include "worker/job/job_data.h"
#include "worker/job/job_optimizer.h"
#include "worker/job/job_prefetch.h"
#include "worker/job/job_strategy.h"
#include "worker/job/schedule_factor.h"

namespace paramo {
namespace {

constexpr size_t kLayersMax = 64;
constexpr int64_t kLayerMax = 65536;
constexpr int64_t kBatchMax = 65536;
constexpr int64_t kNegativesMax = 1000;
// Leaves room for ".w0" and the like behind it.
constexpr size_t kPrefixBytesMax = kTableNameBytesMax - 28;

// [a-z0-9][a-z0-9._-]*, at most `bytes_max`: the form of names of the cluster.
void CheckName(YamlMap& map, const char* key, const std::string& name,
               size_t bytes_max) {
  const YamlNode* node = map.Find(key);
  if (node == nullptr) return;
  const bool form = !name.empty() && name[0] != '.' && name[0] != '_' &&
                    name[0] != '-' &&
                    std::all_of(name.begin(), name.end(), [](char c) {
                      return (c >= 'a' && c <= 'z') || (c >= '0' && c <= '9') ||
                             c == '.' || c == '_' || c == '-';
                    });
  if (form && name.size() <= bytes_max) return;
  map.Fail(node->Error(absl::StrCat(
      "must be 1 to ", bytes_max,
      " characters of a-z, 0-9, `.`, `_` and `-`, the first a letter or a "
      "digit, for example fashion-2")));
}

void ReadData(YamlMap& data, JobFile& job) {
  data.Choice("format", job.data_format,
              {"idx", "libsvm", "debgraph", "csv", "tsv", "criteo", "parquet"})
      .Required();
  if (job.data_format == "idx") {
    data.Text("dir", job.data_dir).Required();
  } else if (job.classifier()) {
    ReadPaths(data, "file", job.data_file).Required();
  } else {
    data.Text("file", job.data_file).Required();
  }
  if (job.classifier()) ReadExampleFormat(data, job);
  std::string partition = job.classifier() ? "blocks" : "random";
  data.Choice("partition", partition,
              {"random", "stratified", "contiguous", "windowed", "blocks"});
  job.partition = partition == "stratified"   ? Partition::kStratified
                  : partition == "contiguous" ? Partition::kContiguous
                  : partition == "windowed"   ? Partition::kWindowed
                  : partition == "blocks"     ? Partition::kBlocks
                                              : Partition::kRandom;
  if (job.partition == Partition::kBlocks && !job.classifier()) {
    data.Refuse(
        "partition",
        "`blocks` applies to the models logistic and deepfm; use `random`");
  }
  data.Int("global_batch", job.global_batch, {1, kBatchMax});
  if (job.strategy != Strategy::kFederated) data.Required();
  data.Int("batches_per_data_shard", job.batches_per_data_shard,
           {1, kBatchMax});
}

void ReadLayers(YamlMap& model, JobFile& job) {
  model
      .List("layers",
            [&](const YamlNode& node) -> absl::Status {
              PARAMO_ASSIGN_OR_RETURN(int64_t size,
                                      YamlInt(node, {1, kLayerMax}));
              job.layers.push_back(static_cast<size_t>(size));
              return absl::OkStatus();
            })
      .Required();
  const YamlNode* layers = model.Find("layers");
  if (layers == nullptr) return;
  if (job.layers.size() < 2 || job.layers.size() > kLayersMax) {
    model.Fail(layers->Error(
        absl::StrCat("give 2 to ", kLayersMax,
                     " sizes, from inputs to classes, such as [784, 10]")));
  } else if (job.model_kind == "softmax" && job.layers.size() != 2) {
    model.Fail(layers->Error(
        "softmax has no hidden layers: give [inputs, classes], or set "
        "model.kind to mlp"));
  }
}

// The kinds that learn from data of the job's format.
std::vector<std::string> KindsFor(const JobFile& job) {
  return ListModelKinds(job.dense()        ? ModelInput::kImages
                        : job.classifier() ? ModelInput::kFeatures
                                           : ModelInput::kGraph);
}

void ReadModel(YamlMap& model, JobFile& job) {
  model.Choice("kind", job.model_kind, KindsFor(job)).Required();
  if (job.classifier() && job.strategy == Strategy::kFederated) {
    model.Int("buckets", job.federated.buckets, {1, int64_t{1} << 27});
  }
  if (job.dense()) {
    ReadLayers(model, job);
  } else if (job.classifier()) {
    ReadFeatureModel(model, job);
  } else if (job.kind().HasOption("negatives")) {
    model.Int("dim", job.dim, {1, int64_t{kDimMax}});
    model.Int("negatives", job.negatives, {1, kNegativesMax});
  }
}

void ReadBlock(YamlMap& tables, JobFile& job) {
  const YamlNode* node = tables.Find("block");
  job.derives_blocks = node == nullptr || node->text == "auto";
  if (job.derives_blocks) return;
  tables.Int("block", job.table_block, {1, int64_t{kDimMax}});
}

void ReadRowLimits(YamlMap& tables, JobFile& job) {
  const auto has = [&](const char* key) {
    if (tables.Find(key) == nullptr) return false;
    if (!job.continues()) {
      tables.Refuse(key,
                    "applies to the models logistic and deepfm, outside a "
                    "federation; remove it");
    }
    return true;
  };
  TableChanges& limits = job.row_limits;
  if (has("admit_after")) {
    tables.Int("admit_after", limits.admit_after.emplace(), {0, UINT32_MAX});
  }
  if (has("max_rows")) {
    tables.Int("max_rows", limits.max_rows.emplace(), {0, INT64_MAX});
  }
  if (has("expire_after")) {
    std::string text;  // may be quoted, as in a job file in JSON
    tables.Text("expire_after", text);
    const auto time =
        ParseDuration(text, {absl::ZeroDuration(), absl::Seconds(UINT32_MAX)});
    if (!time.ok()) {
      return tables.Refuse("expire_after", time.status().message());
    }
    limits.expire_after_seconds = static_cast<uint32_t>(
        absl::ToInt64Seconds(absl::Ceil(*time, absl::Seconds(1))));
  }
}

void ReadDurability(YamlMap& tables, JobFile& job) {
  std::string name;
  tables.Choice("durability", name, {"replicated", "logged", "synced"});
  if (name == "replicated") job.durability = sdk::Durability::kReplicated;
  if (name == "synced") job.durability = sdk::Durability::kSynced;
  if (!name.empty() && job.strategy == Strategy::kGossip) {
    tables.Refuse("durability", "strategy gossip stores no tables; remove it");
  }
}

void ReadTables(YamlMap& tables, JobFile& job) {
  tables.Text("prefix", job.table_prefix);
  CheckName(tables, "prefix", job.table_prefix, kPrefixBytesMax);
  tables.Choice("push_codec", job.push_codec, {"f32", "f16", "bf16"});
  tables.Choice("storage", job.table_storage, {"f32", "f16", "bf16"});
  if (job.table_storage != "f32" && !job.kind().has_embeddings) {
    tables.Refuse(
        "storage",
        absl::StrCat("applies to embeddings, and model ", job.model_kind,
                     " has none; remove it, or use the model deepfm or link"));
  }
  if (job.dense()) ReadBlock(tables, job);
  ReadRowLimits(tables, job);
  ReadDurability(tables, job);
}

// Compares the text, because Compose files have taught users to write "3".
void CheckVersion(YamlMap& map) {
  const YamlNode* node = map.Find("version");
  if (node == nullptr || node->text == absl::StrCat(kJobFileVersion)) return;
  if (node->text != "1" && node->text != "2") {
    return map.Fail(
        node->Error("must be 3; the key is optional, so delete it"));
  }
  map.Fail(node->Error(absl::StrCat(
      node->text,
      " is no longer supported; delete this line. Stored models and unfinished "
      "jobs then continue",
      node->text == "1"
          ? ". Steps under ssp and async are now scaled for the number of "
            "workers, so give new jobs the optimizer.lr that suits one worker"
          : "")));
}

// Removes the key `version` and returns its value, which is empty without one.
std::string TakeVersion(YamlNode& root) {
  const auto key = std::ranges::find(root.keys, "version");
  if (key == root.keys.end()) return "";
  const auto item = root.items.begin() + (key - root.keys.begin());
  std::string version = std::move(item->text);
  root.keys.erase(key);
  root.items.erase(item);
  return version;
}

bool AreEqual(const YamlNode& first, const YamlNode& second) {
  return first.kind == second.kind && first.text == second.text &&
         first.keys == second.keys &&
         std::ranges::equal(first.items, second.items, AreEqual);
}

absl::StatusOr<JobFile> ReadJob(const YamlNode& root, absl::string_view text) {
  JobFile job;
  job.text = std::string(text.data(), text.size());
  std::string sync = "bsp";
  YamlMap map(root);
  CheckVersion(map);
  map.Text("job", job.job).Required();
  CheckName(map, "job", job.job, kTableNameBytesMax);
  map.Text("sync", sync);
  ReadStrategy(map, job);
  map.Int("epochs", job.epochs, {1, kEpochsMax});
  if (job.strategy != Strategy::kFederated) map.Required();
  map.Int("seed", job.seed, {0, INT64_MAX});
  map.Int("workers", job.workers, {1, int64_t{kWorkersPerJobMax}});
  if (job.strategy != Strategy::kFederated) map.Required();
  map.Map("data", [&](YamlMap& data) { ReadData(data, job); }).Required();
  map.Map("model", [&](YamlMap& model) { ReadModel(model, job); }).Required();
  map.Map("optimizer", [&](YamlMap& rule) { ReadOptimizer(rule, job); })
      .Required();
  map.Map("averaging", [&](YamlMap& part) { ReadAveraging(part, job); });
  job.derives_blocks = job.dense();
  map.Map("tables", [&](YamlMap& tables) { ReadTables(tables, job); });
  ReadEarlyStopping(map, job);
  ReadStrategySettings(map, job);
  ReadCompress(map, job);
  ReadPrefetch(map, job);
  PARAMO_RETURN_IF_ERROR(map.Finish());

  Result<Sync> parsed = Sync::Parse(sync);
  if (!parsed.ok()) {
    return root.Find("sync")->Error(parsed.status().message());
  }
  job.sync = *parsed;
  if (job.parallel.parts == 1 && job.global_batch % job.workers != 0) {
    return root.Find("data")
        ->Find("global_batch")
        ->Error(absl::StrCat(job.global_batch, " examples cannot be shared by ",
                             job.workers,
                             " workers evenly; give a multiple of `workers`"));
  }
  PARAMO_RETURN_IF_ERROR(CheckStrategy(root, job));
  PARAMO_RETURN_IF_ERROR(CheckClassifier(root, job));
  PARAMO_RETURN_IF_ERROR(CheckAveraging(root, job));
  PARAMO_RETURN_IF_ERROR(CheckCompress(root, job));
  PARAMO_RETURN_IF_ERROR(CheckPrefetch(root, job));
  if (job.table_prefix.empty()) {
    job.table_prefix = job.job;
    if (job.table_prefix.size() > kPrefixBytesMax) {
      return root.Find("job")->Error(
          absl::StrCat("is too long to prefix table names; set tables.prefix "
                       "to at most ",
                       kPrefixBytesMax, " characters"));
    }
  }
  return job;
}

}  // namespace

const ModelKind& JobFile::kind() const {
  static constexpr ModelKind kUnknown;
  const ModelKind* found = FindModelKind(model_kind);
  return found != nullptr ? *found : kUnknown;
}

BatchPlan JobFile::Plan(size_t examples) const {
  BatchPlan plan;
  plan.seed = seed;
  plan.examples = examples;
  plan.batch_examples = worker_batch();
  plan.batches_per_data_shard = batches_per_data_shard;
  plan.epochs = epochs;
  plan.partition = partition;
  return plan;
}

uint64_t JobFile::TensorSeed(size_t index) const {
  const uint64_t mixed = Mix64(Mix64(seed) + index);
  return mixed != 0 ? mixed : 1;
}

float JobFile::LocalRate(uint64_t clock) const {
  return static_cast<float>(rule_params.at("lr") *
                            ScheduleFactor(schedule, clock));
}

UpdateRule JobFile::TableRule() const {
  if (rule == "ftrl" && dense() && !ftrl_takes_means) {
    // The settings are for sums of gradients, and dense models push means.
    UpdateRule for_means{rule, rule_params};
    for_means.params.try_emplace("beta", 1);
    for (const char* name : {"beta", "l1", "l2"}) {
      for_means.params[name] /= static_cast<double>(global_batch);
    }
    return for_means;
  }
  if (averaging.rule.empty()) return {rule, rule_params};
  UpdateRule outer{averaging.rule, averaging.rule_params};
  outer.params["lr"] *= rule_params.at("lr");
  return outer;
}

TableSpec JobFile::SpecOf(const std::string& name, size_t index) const {
  TableSpec spec;
  spec.name = absl::StrCat(table_prefix, ".", name);
  spec.rule = TableRule();
  spec.clipping = clipping;
  spec.schedule = schedule;
  spec.seed = TensorSeed(index);
  spec.durability = durability;
  return spec;
}

sdk::Durability JobFile::BookkeepingDurability() const {
  return durability == sdk::Durability::kSynced ? durability
                                                : sdk::Durability::kLogged;
}

absl::StatusOr<JobFile> ParseJobFile(absl::string_view text,
                                     absl::string_view file) {
  PARAMO_ASSIGN_OR_RETURN(const YamlNode root, ParseYaml(text, file));
  return ReadJob(root, text);
}

absl::StatusOr<JobFile> ParseStoredJobFile(absl::string_view definition,
                                           absl::string_view name) {
  PARAMO_ASSIGN_OR_RETURN(YamlNode root, ParseYaml(definition, name));
  const std::string version = TakeVersion(root);
  PARAMO_ASSIGN_OR_RETURN(JobFile job, ReadJob(root, definition));
  job.ftrl_takes_means = version == "1" && job.rule == "ftrl";
  return job;
}

bool HaveSameSettings(absl::string_view first, absl::string_view second) {
  auto first_root = ParseYaml(first, "first");
  auto second_root = ParseYaml(second, "second");
  if (!first_root.ok() || !second_root.ok()) return false;
  TakeVersion(*first_root);
  TakeVersion(*second_root);
  return AreEqual(*first_root, *second_root);
}

absl::StatusOr<JobFile> ReadJobFile(const std::string& file) {
  PARAMO_ASSIGN_OR_RETURN(std::string text,
                          ReadFileUpTo(file, kConfigBytesMax));
  return ParseJobFile(text, file);
}

}  // namespace paramo
