// The section `release` of a job file, with which the workers do a whole day
// (docs/train/daily.md).
#pragma once

#include <cstdint>
#include <map>
#include <string>

#include "common/config/yaml.h"
#include "common/versions/gate_facts.h"

namespace paramo {

struct JobFile;

struct ReleaseSettings {
  std::string store;  // empty without the section
  std::string alias = "production";
  std::string day;           // its name, if any; --day replaces it
  std::string accepted_day;  // from --accept
  uint64_t generation = 1;   // a higher one than the alias's is a new model

  // Of release.gate.
  std::string reference;
  std::map<std::string, double> bounds;
  bool promotes = true;

  bool is_set() const { return !store.empty(); }
};

// Which day a worker trains. All is empty without `release`.
struct RunIdentity {
  uint64_t day =
      0;  // a hash of the data, the job file and the starting version
  std::string days_record = {};  // that the model has after this day
  std::map<std::string, versions::ColumnFigures> columns = {};
};

// Call it after the keys `strategy` and `data` have been read.
void ReadRelease(YamlMap& map, JobFile& job);

}  // namespace paramo
