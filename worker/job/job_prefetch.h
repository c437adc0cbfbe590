// The key prefetch.staleness of a job file (docs/train/consistency.md).
#pragma once

#include <cstddef>

#include "absl/status/status.h"
#include "common/config/yaml.h"

namespace paramo {

struct JobFile;

// With the default of 4 batches in a data shard, a worker has leased at least
// 8 batches ahead.
inline constexpr size_t kPrefetchStalenessMax = 8;

void ReadPrefetch(YamlMap& map, JobFile& job);

// Refuses a staleness that the job's strategy or policy does not allow.
absl::Status CheckPrefetch(const YamlNode& root, const JobFile& job);

}  // namespace paramo
