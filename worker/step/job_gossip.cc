#include "worker/step/job_gossip.h"

#include "common/config/yaml.h"
#include "worker/step/job_file.h"

namespace paramo {

void ReadGossip(YamlMap&, JobFile&) {}

absl::Status CheckGossip(const YamlNode&, const JobFile&) {
  return absl::OkStatus();
}

}  // namespace paramo
