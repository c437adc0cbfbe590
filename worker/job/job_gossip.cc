#include "worker/job/job_gossip.h"

#include "absl/strings/str_cat.h"
#include "common/config/yaml.h"
#include "paramo/gossip.h"
#include "worker/job/job_file.h"

namespace paramo {

void ReadGossip(YamlMap& map, JobFile& job) {
  GossipSettings& settings = job.gossip;
  map.Map("gossip", [&](YamlMap& gossip) {
    gossip.Choice("topology", settings.topology, {"exponential", "ring"});
    gossip.Int("interval", settings.interval, {1, 65536});
    gossip.Number("clip", settings.clip, {1e-30, 1e30});
    gossip.Duration("failure_timeout", settings.failure_timeout,
                    {absl::Milliseconds(100), absl::Hours(1)});
  });
}

absl::Status CheckGossip(const YamlNode& root, const JobFile& job) {
  const YamlNode& node = *root.Find("strategy");
  if (!job.dense()) {
    return node.Error(absl::StrCat(
        "model ", job.model_kind,
        " keeps its rows on servers, which gossip does not have; use ps"));
  }
  if (job.sync.kind != Sync::kAsync &&
      (job.sync.kind != Sync::kBsp || job.sync.backup_workers > 0)) {
    return node.Error(
        "gossip supports sync bsp (neighbour averaging) and async (push-sum)");
  }
  if (job.rule == "ftrl") {
    return node.Error(
        "ftrl recomputes the weights from its own state, which would undo "
        "every round of gossip; use another optimizer.rule");
  }
  if (const YamlNode* averaging = root.Find("averaging")) {
    return averaging->Error(
        "gossip already averages models; set gossip.interval instead");
  }
  if (job.push_codec != "f32") {
    return node.Error("tables.push_codec requires strategy ps");
  }
  if (job.workers > kGossipPeersMax) {
    return node.Error(
        absl::StrCat("supports at most ", kGossipPeersMax, " workers"));
  }
  return absl::OkStatus();
}

}  // namespace paramo
