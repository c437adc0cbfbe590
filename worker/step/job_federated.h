// The job file's settings of strategy federated.
#pragma once

#include "absl/status/status.h"

namespace paramo {

struct JobFile;
struct YamlNode;
class YamlMap;

struct FederatedSettings {};

// `map` is the top level of the file.
void ReadFederated(YamlMap& map, JobFile& job);

// Checks the settings against the rest of the file.
absl::Status CheckFederated(const YamlNode& root, const JobFile& job);

}  // namespace paramo
