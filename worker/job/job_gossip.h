// The job file's settings of strategy gossip.
#pragma once

#include <cstdint>
#include <string>

#include "absl/status/status.h"
#include "absl/time/time.h"

namespace paramo {

struct JobFile;
struct YamlNode;
class YamlMap;

struct GossipSettings {
  std::string topology = "exponential";
  uint64_t interval = 1;  // steps per round
  double clip = 0;        // 0: none
  absl::Duration failure_timeout = absl::Seconds(5);
};

// `map` is the top level of the file.
void ReadGossip(YamlMap& map, JobFile& job);

// Checks the settings against the rest of the file.
absl::Status CheckGossip(const YamlNode& root, const JobFile& job);

}  // namespace paramo
