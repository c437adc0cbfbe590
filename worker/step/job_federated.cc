#include "worker/step/job_federated.h"

#include "common/config/yaml.h"
#include "worker/step/job_file.h"

namespace paramo {

void ReadFederated(YamlMap&, JobFile&) {}

absl::Status CheckFederated(const YamlNode&, const JobFile&) {
  return absl::OkStatus();
}

}  // namespace paramo
