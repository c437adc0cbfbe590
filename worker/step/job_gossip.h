// The job file's settings of strategy gossip.
#pragma once

#include "absl/status/status.h"

namespace paramo {

struct JobFile;
struct YamlNode;
class YamlMap;

struct GossipSettings {};

// `map` is the top level of the file.
void ReadGossip(YamlMap& map, JobFile& job);

// Checks the settings against the rest of the file.
absl::Status CheckGossip(const YamlNode& root, const JobFile& job);

}  // namespace paramo
