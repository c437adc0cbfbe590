#include "worker/step/job_identity.h"

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"

namespace paramo {
namespace {

absl::StatusOr<uint64_t> ComputeFingerprint(const Workload& work) {
  if (work.job.classifier()) return work.examples_fingerprint;
  Hasher128 hasher;
  const auto add = [&](const auto& items) {
    hasher.Update(items.data(), items.size() * sizeof(items[0]));
  };
  if (work.graph != nullptr) {
    add(work.graph->keys);
    add(work.graph->train);
    add(work.graph->held_out);
    return hasher.Digest().low;
  }
  for (const Dataset* data : {work.train.get(), work.test.get()}) {
    PARAMO_RETURN_IF_ERROR(ForEachBatch(*data, [&](const Batch& batch) {
      add(batch.features);
      add(batch.labels);
      return absl::OkStatus();
    }));
  }
  return hasher.Digest().low;
}

}  // namespace

absl::StatusOr<std::string> DefinitionWithFingerprint(const Workload& work) {
  PARAMO_ASSIGN_OR_RETURN(const uint64_t hash, ComputeFingerprint(work));
  const std::string fingerprint =
      absl::StrCat("data fingerprint ", absl::Hex(hash, absl::kZeroPad16));
  LogInfo("%s", fingerprint);
  return absl::StrCat(work.job.text, "\n# ", fingerprint, "\n");
}

}  // namespace paramo
