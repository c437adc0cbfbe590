// What a trained model needs besides its parameters to score a file
// (docs/formats/model.md).
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/features/example.h"
#include "common/features/feature_scaler.h"
#include "common/model/feature_model.h"

namespace paramo {

struct ModelSchema {
  // From the job file.
  ExampleFormat format;
  FeatureModelOptions model;
  uint64_t buckets = 0;  // if set, a key's row is key % buckets

  // From the data. The labels are empty with a threshold and for regression.
  std::string positive_label = {};
  std::string negative_label = {};
  ScalingStatistics statistics = {};
  std::vector<float> unseen = {};  // by field, in held-out data; may be empty
  std::string rule = {};           // whose state a saved file holds, if any
  // The version of the job file whose gradient scale the optimizer state has.
  uint64_t job_version = 1;
};

// Returns JSON in ASCII. Equal schemas give equal text.
std::string EncodeSchema(const ModelSchema& schema);

// Errors: DATA_LOSS            malformed, or a value is out of range
//         FAILED_PRECONDITION  written by a later release
absl::StatusOr<ModelSchema> DecodeSchema(absl::string_view text);

// Checks that `job` describes the model `trained`. They may differ in how the
// files are written, such as in the delimiter.
// Errors: FAILED_PRECONDITION, listing each key that differs.
absl::Status CheckSameModel(const ModelSchema& trained, const ModelSchema& job);

}  // namespace paramo
