// The job file's settings of strategy federated (docs/strategies/federated.md).
#pragma once

#include <cstddef>
#include <string>
#include <vector>

#include "absl/status/status.h"

namespace paramo {

struct JobFile;
struct YamlNode;
class YamlMap;

// Splits one data set into the sites of an experiment.
struct FederatedSimulation {
  std::string partition;  // iid, dirichlet or shards; empty: no simulation
  double alpha = 0.5;
  size_t shards = 2;
  double dropout = 0;
  size_t attackers = 0;
  double attack_scale = -4;
};

struct FederatedSettings {
  // The map `federated`, as text for Federation::Create, and parts of it.
  std::string text;
  size_t sites = 0;
  bool secure = false;
  bool privacy = false;

  // The map `local`.
  size_t epochs = 1;
  size_t batch = 32;
  double proximal = 0;
  size_t fine_tune_epochs = 0;
  std::vector<std::string> local_tensors;

  size_t buckets = 65536;  // model.buckets: rows of a classifier's tables
  FederatedSimulation simulation;
};

// `map` is the top level of the file.
void ReadFederated(YamlMap& map, JobFile& job);

// Checks the settings against the rest of the file.
absl::Status CheckFederated(const YamlNode& root, const JobFile& job);

}  // namespace paramo
