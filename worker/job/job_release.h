// The section `release` of a job file, with which the workers do a whole day
// (docs/train/daily.md).
#pragma once

#include <cstdint>
#include <string>

#include "common/config/yaml.h"

namespace paramo {

struct JobFile;

struct ReleaseSettings {
  std::string store;  // empty without the section
  std::string alias = "production";

  bool is_set() const { return !store.empty(); }
};

// Which day a worker trains. Both hashes are 0 without `release`.
struct RunIdentity {
  uint64_t day = 0;   // of the data, the job file and the starting version
  uint64_t data = 0;  // of the training files
};

// Call it after the keys `strategy` and `data` have been read.
void ReadRelease(YamlMap& map, JobFile& job);

}  // namespace paramo
