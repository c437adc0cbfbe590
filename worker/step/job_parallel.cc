#include "worker/step/job_parallel.h"

#include "common/config/yaml.h"
#include "worker/step/job_file.h"

namespace paramo {

void ReadParallel(YamlMap&, JobFile&) {}

absl::Status CheckParallel(const YamlNode&, const JobFile&) {
  return absl::OkStatus();
}

}  // namespace paramo
