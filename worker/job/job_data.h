// The job file keys of the models `logistic` and `deepfm` and of their data
// (docs/train/data.md). Functions that take a YamlMap record their errors in
// it.
#pragma once

#include <string>

#include "common/config/yaml.h"
#include "worker/job/job_file.h"

namespace paramo {

// Reads one path or a list of them, joined by line feeds for ListDataFiles.
YamlMap& ReadPaths(YamlMap& data, const char* key, std::string& paths);

// Reads the keys of `data` that depend on job.data_format.
void ReadExampleFormat(YamlMap& data, JobFile& job);

// Reads the keys of `model` other than `kind`, after ReadExampleFormat.
void ReadFeatureModel(YamlMap& model, JobFile& job);

// Sizes the model's input for the columns in job.example_format.
// Errors: INVALID_ARGUMENT if a layer becomes too large.
absl::Status SetFieldCount(JobFile& job);

void ReadEarlyStopping(YamlMap& map, JobFile& job);

// Refuses settings that the job's model or strategy does not support.
absl::Status CheckClassifier(const YamlNode& root, const JobFile& job);

}  // namespace paramo
