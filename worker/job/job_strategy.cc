#include "worker/job/job_strategy.h"

#include <algorithm>
#include <string>
#include <vector>

#include "absl/strings/str_cat.h"

namespace paramo {
namespace {

constexpr size_t kWorkersMax = 256;  // the largest group

struct StrategyEntry {
  const char* name;
  Strategy strategy;
  void (*read)(YamlMap&, JobFile&);                        // may be null
  absl::Status (*check)(const YamlNode&, const JobFile&);  // may be null
};

constexpr StrategyEntry kStrategies[] = {
    {"ps", Strategy::kPs, nullptr, nullptr},
    {"allreduce", Strategy::kAllReduce, nullptr, CheckGroupStrategy},
    {"hybrid", Strategy::kHybrid, nullptr, CheckGroupStrategy},
    {"federated", Strategy::kFederated, ReadFederated, CheckFederated},
    {"gossip", Strategy::kGossip, ReadGossip, CheckGossip},
    {"pipeline", Strategy::kPipeline, ReadParallel, CheckParallel},
    {"tensor", Strategy::kTensor, ReadParallel, CheckParallel},
};

const StrategyEntry& EntryOf(Strategy strategy) {
  return *std::ranges::find(kStrategies, strategy, &StrategyEntry::strategy);
}

}  // namespace

void ReadStrategy(YamlMap& map, JobFile& job) {
  std::vector<std::string> names;
  for (const StrategyEntry& entry : kStrategies) names.emplace_back(entry.name);
  std::string name = "ps";
  map.Choice("strategy", name, names);
  for (const StrategyEntry& entry : kStrategies) {
    if (name == entry.name) job.strategy = entry.strategy;
  }
  map.Int("checkpoint_steps", job.checkpoint_steps, {1, INT64_MAX});
}

void ReadStrategySettings(YamlMap& map, JobFile& job) {
  if (const auto read = EntryOf(job.strategy).read) read(map, job);
}

absl::Status CheckStrategy(const YamlNode& root, const JobFile& job) {
  const auto check = EntryOf(job.strategy).check;
  return check != nullptr ? check(root, job) : absl::OkStatus();
}

absl::Status CheckGroupStrategy(const YamlNode& root, const JobFile& job) {
  const YamlNode& node = *root.Find("strategy");
  const bool mixed = job.kind().has_embeddings && job.kind().has_layers;
  if (job.strategy == Strategy::kHybrid ? !mixed : !job.dense()) {
    return node.Error(absl::StrCat(
        "model ", job.model_kind,
        job.dense() ? " has only dense layers; use allreduce or ps"
        : mixed     ? " keeps embeddings on the servers; use hybrid or ps"
                    : " has no dense layers; use ps"));
  }
  if (job.sync.kind != Sync::kBsp || job.sync.backup_workers > 0) {
    return node.Error("each step waits for all workers; set sync to bsp");
  }
  if (job.push_codec != "f32") {
    return node.Error("tables.push_codec requires strategy ps");
  }
  if (job.workers > kWorkersMax) {
    return node.Error(
        absl::StrCat("supports at most ", kWorkersMax, " workers"));
  }
  return absl::OkStatus();
}

}  // namespace paramo
