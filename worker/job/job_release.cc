#include "worker/job/job_release.h"

#include "common/versions/version_list.h"
#include "worker/job/job_file.h"

namespace paramo {
namespace {

void ReadGate(YamlMap& gate, JobFile& job) {
  ReleaseSettings& settings = job.release;
  gate.Text("reference", settings.reference);
  gate.Bool("promote", settings.promotes);
  const auto read_bound = [&](const char* key, NumberRange range) {
    if (gate.Find(key) != nullptr)
      gate.Number(key, settings.bounds[key], range);
  };
  read_bound(versions::kMinAuc, {0, 1});
  read_bound(versions::kMaxLoss, {.min = 0});
  read_bound(versions::kMaxCalibrationError, {.min = 0});
  if (job.example_format.regression &&
      settings.bounds.contains(versions::kMinAuc)) {
    gate.Refuse(versions::kMinAuc, "a regression has no AUC; use max_loss");
  }
}

}  // namespace

void ReadRelease(YamlMap& map, JobFile& job) {
  if (map.Find("release") == nullptr) return;
  ReleaseSettings& settings = job.release;
  map.Map("release", [&](YamlMap& release) {
    release.Text("store", settings.store).Required();
    if (release.Find("store") != nullptr && settings.store.empty()) {
      release.Refuse("store", "give a directory or s3://BUCKET/PREFIX");
    }
    release.Text("alias", settings.alias);
    const absl::Status valid = versions::CheckAlias(settings.alias);
    if (!valid.ok()) release.Refuse("alias", valid.message());
    release.Text("day", settings.day);
    if (const absl::Status named = versions::CheckDayName(settings.day);
        release.Find("day") != nullptr && !named.ok()) {
      release.Refuse("day", named.message());
    }
    release.Int("generation", settings.generation, {1, INT32_MAX});
    release.Map("gate", [&](YamlMap& gate) { ReadGate(gate, job); });
  });
  if (!job.continues() || job.strategy == Strategy::kGossip) {
    map.Refuse("release",
               "applies to the models logistic and deepfm, outside the "
               "strategies federated and gossip; remove it");
  }
}

}  // namespace paramo
