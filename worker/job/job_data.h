// The job file keys of the binary classifiers and their data (docs/data.md).
#pragma once

#include "common/config/yaml.h"
#include "worker/job/job_file.h"

namespace paramo {

// Reads the keys of `data` that depend on job.data_format. Errors go to `data`.
void ReadExampleFormat(YamlMap& data, JobFile& job);

// Reads the sizes of DeepFM, after ReadExampleFormat. Errors go to `model`.
void ReadDeepFm(YamlMap& model, JobFile& job);

}  // namespace paramo
