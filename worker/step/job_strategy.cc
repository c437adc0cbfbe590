#include "worker/step/job_strategy.h"

#include <string>

#include "absl/strings/str_cat.h"

namespace paramo {
namespace {

constexpr size_t kWorkersMax = 256;  // the largest group

}  // namespace

void ReadStrategy(YamlMap& map, JobFile& job) {
  std::string name = "ps";
  map.Choice("strategy", name, {"ps", "allreduce", "hybrid"});
  if (name == "allreduce") job.strategy = Strategy::kAllReduce;
  if (name == "hybrid") job.strategy = Strategy::kHybrid;
  map.Int("checkpoint_steps", job.checkpoint_steps, {1, INT64_MAX});
}

absl::Status CheckStrategy(const YamlNode& root, const JobFile& job) {
  if (job.strategy == Strategy::kPs) return absl::OkStatus();
  const YamlNode& node = *root.Find("strategy");
  const bool mixed = job.model_kind == "deepfm";
  if (job.strategy == Strategy::kHybrid ? !mixed : !job.dense()) {
    return node.Error(absl::StrCat(
        "model ", job.model_kind,
        job.dense() ? " has only dense layers; use allreduce or ps"
        : mixed     ? " keeps embeddings on the servers; use hybrid or ps"
                    : " has no dense layers; use ps"));
  }
  if (job.sync.kind != Sync::kBsp || job.sync.backup_workers > 0) {
    return node.Error("an all-reduce waits for all workers; set sync to bsp");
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
