#include "worker/step/job_compress.h"

#include "common/config/yaml.h"
#include "worker/step/job_file.h"

namespace paramo {

void ReadCompress(YamlMap&, JobFile&) {}

absl::Status CheckCompress(const YamlNode&, const JobFile&) {
  return absl::OkStatus();
}

}  // namespace paramo
