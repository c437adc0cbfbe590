#include "worker/job/job_release.h"

#include "common/versions/version_list.h"
#include "worker/job/job_file.h"

namespace paramo {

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
  });
  if (!job.continues() || job.strategy == Strategy::kGossip) {
    map.Refuse("release",
               "applies to the models logistic and deepfm, outside the "
               "strategies federated and gossip; remove it");
  }
}

}  // namespace paramo
