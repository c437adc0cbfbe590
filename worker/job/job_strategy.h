// The job file's keys `strategy` and `checkpoint_steps`.
#pragma once

#include "absl/status/status.h"
#include "common/config/yaml.h"
#include "worker/job/job_file.h"

namespace paramo {

void ReadStrategy(YamlMap& map, JobFile& job);

// Reads the chosen strategy's own keys, after all common keys.
void ReadStrategySettings(YamlMap& map, JobFile& job);

// Checks the strategy against the rest of the file.
absl::Status CheckStrategy(const YamlNode& root, const JobFile& job);

// The checks of all strategies whose workers form a Group.
absl::Status CheckGroupStrategy(const YamlNode& root, const JobFile& job);

}  // namespace paramo
