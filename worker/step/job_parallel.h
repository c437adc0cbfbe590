// The job file's settings of strategies pipeline and tensor.
#pragma once

#include "absl/status/status.h"

namespace paramo {

struct JobFile;
struct YamlNode;
class YamlMap;

struct ParallelSettings {
  size_t parts = 1;  // workers that hold one copy of the model together
};

// `map` is the top level of the file.
void ReadParallel(YamlMap& map, JobFile& job);

// Checks the settings against the rest of the file.
absl::Status CheckParallel(const YamlNode& root, const JobFile& job);

}  // namespace paramo
