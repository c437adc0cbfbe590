// The job file's settings of strategies pipeline and tensor.
#pragma once

#include <cstddef>
#include <vector>

#include "absl/status/status.h"
#include "worker/job/pipeline_plan.h"

namespace paramo {

struct JobFile;
struct YamlNode;
class YamlMap;

// Strategy tensor runs as one stage with one micro-batch.
struct ParallelSettings {
  size_t parts = 1;  // workers that hold one copy of the model together
  size_t micro_batches = 1;
  std::vector<size_t> split;  // layers in each stage; empty: by cost
  PipelineSchedule schedule;
};

// `map` is the top level of the file.
void ReadParallel(YamlMap& map, JobFile& job);

// Checks the settings against the rest of the file.
absl::Status CheckParallel(const YamlNode& root, const JobFile& job);

// Whether strategy tensor splits `layer` by columns rather than by rows. The
// two alternate, and the last is by rows so that all parts get the logits.
constexpr bool IsColumnParallel(size_t layer, size_t layers) {
  return (layers - layer) % 2 == 0;
}

}  // namespace paramo
