// The job file's key `compress`.
#pragma once

#include <string>

#include "absl/status/status.h"

namespace paramo {

struct JobFile;
struct YamlNode;
class YamlMap;

struct CompressSettings {
  std::string method = "none";  // as Compression::Parse takes it
  bool has_residuals = false;
};

// `map` is the top level of the file.
void ReadCompress(YamlMap& map, JobFile& job);

// Checks the settings against the rest of the file.
absl::Status CheckCompress(const YamlNode& root, const JobFile& job);

}  // namespace paramo
