#include "worker/job/job_prefetch.h"

#include <cstdint>

#include "absl/strings/str_cat.h"
#include "worker/job/job_file.h"

namespace paramo {

void ReadPrefetch(YamlMap& map, JobFile& job) {
  map.Map("prefetch", [&](YamlMap& prefetch) {
    prefetch
        .Int("staleness", job.prefetch_staleness,
             {0, int64_t{kPrefetchStalenessMax}})
        .Required();
  });
}

absl::Status CheckPrefetch(const YamlNode& root, const JobFile& job) {
  if (job.prefetch_staleness == 0) return absl::OkStatus();
  const YamlNode& node = *root.Find("prefetch")->Find("staleness");
  if (job.strategy != Strategy::kPs) {
    return node.Error("requires strategy ps; remove it");
  }
  if (job.sync.has_rounds()) {
    return node.Error(absl::StrCat(
        "under sync ", job.sync.ToString(),
        ", each step sees the round before; set sync to async or ssp:",
        job.prefetch_staleness, ", or remove the key"));
  }
  if (job.sync.kind == Sync::kSsp &&
      job.prefetch_staleness > job.sync.staleness) {
    return node.Error(absl::StrCat(
        "exceeds the bound of sync ", job.sync.ToString(),
        ", which also covers a worker's own steps; lower it, or set sync to "
        "ssp:",
        job.prefetch_staleness));
  }
  return absl::OkStatus();
}

}  // namespace paramo
