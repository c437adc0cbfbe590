#include "worker/job/job_federated.h"

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/config/yaml.h"
#include "common/federated/settings.h"
#include "worker/job/job_file.h"

namespace paramo {
namespace {

absl::Status ReadFederation(const YamlNode& node, FederatedSettings& out) {
  PARAMO_ASSIGN_OR_RETURN(const auto settings, federated::ReadSettings(node));
  out.text = federated::FlowText(node);
  out.sites = settings.sites;
  out.secure = settings.secure.has_value();
  out.privacy = settings.privacy.has_value();
  return absl::OkStatus();
}

void ReadLocalTraining(YamlMap& map, FederatedSettings& out) {
  map.Int("epochs", out.epochs, {1, 10000});
  map.Int("batch", out.batch, {1, 65536});
  map.Number("proximal", out.proximal, {0, 1e6});
  map.Int("fine_tune_epochs", out.fine_tune_epochs, {0, 10000});
  map.List("tensors", [&](const YamlNode& node) -> absl::Status {
    PARAMO_ASSIGN_OR_RETURN(out.local_tensors.emplace_back(), YamlText(node));
    return absl::OkStatus();
  });
}

void ReadSimulation(YamlMap& map, int64_t sites, FederatedSimulation& out) {
  map.Choice("partition", out.partition, {"iid", "dirichlet", "shards"})
      .Required();
  if (out.partition == "dirichlet") map.Number("alpha", out.alpha, {0.01, 1e6});
  if (out.partition == "shards") map.Int("shards", out.shards, {1, 1000});
  map.Number("dropout", out.dropout, {0, 0.9});
  map.Int("attackers", out.attackers, {0, sites});
  map.Number("attack_scale", out.attack_scale, {-1e9, 1e9});
}

}  // namespace

void ReadFederated(YamlMap& map, JobFile& job) {
  FederatedSettings& out = job.federated;
  const YamlNode* node = map.Find("federated");
  map.Required();
  if (node != nullptr) map.Fail(ReadFederation(*node, out));
  map.Map("local", [&](YamlMap& part) { ReadLocalTraining(part, out); });
  map.Map("simulation", [&](YamlMap& part) {
    ReadSimulation(part, out.sites, out.simulation);
  });
  job.workers = 1;
  job.epochs = out.epochs;
  job.global_batch = out.batch;
}

absl::Status CheckFederated(const YamlNode& root, const JobFile& job) {
  const YamlNode& data = *root.Find("data");
  const YamlNode& optimizer = *root.Find("optimizer");
  const YamlNode* tables = root.Find("tables");
  const bool asks_only_for_synced = tables != nullptr &&
                                    tables->keys.size() == 1 &&
                                    job.durability == sdk::Durability::kSynced;
  const std::pair<const YamlNode*, const char*> unused[] = {
      {root.Find("workers"), "set federated.sites"},
      {root.Find("epochs"), "set federated.rounds and local.epochs"},
      {root.Find("sync"), "set federated.quorum and federated.deadline"},
      {root.Find("averaging"), "set federated.server"},
      {asks_only_for_synced ? nullptr : tables,
       "remove it; a federation's tables are always synced"},
      {root.Find("checkpoint_steps"), "every round is saved"},
      {data.Find("global_batch"), "set local.batch"},
      {data.Find("partition"), "set simulation.partition"},
      {data.Find("batches_per_data_shard"), "remove it"},
      {optimizer.Find("clipping"), "see federated.privacy.clip"},
      {optimizer.Find("weight_decay"), "remove it"},
  };
  for (const auto& [node, advice] : unused) {
    if (node == nullptr) continue;
    return node->Error(
        absl::StrCat("does not apply to strategy federated; ", advice));
  }
  if (job.example_format.scaling == Scaling::kStandard) {
    return data.Find("scaling")->Error(
        "each site would use its own mean and variance, so a value would mean "
        "something else at each; use log, or scale all files alike");
  }
  if (job.kind().input == ModelInput::kGraph) {
    return root.Find("strategy")
        ->Error("supports the models softmax, mlp, logistic and deepfm");
  }
  if (job.rule == "sgd") return absl::OkStatus();
  return optimizer.Find("rule")->Error(
      "sites train with sgd; choose momentum, adam or yogi in "
      "federated.server");
}

}  // namespace paramo
