// Loads the training and held-out examples of a binary classifier.
#pragma once

#include <cstdint>
#include <memory>
#include <string>

#include "absl/status/statusor.h"
#include "worker/data/example.h"
#include "worker/data/example_store.h"
#include "worker/data/label_set.h"

namespace paramo {

struct DataPaths {
  std::string file;       // a file, folder or glob
  std::string test_file;  // likewise; if empty, one example in 20 is held out
  std::string cache_dir;
  bool one_site = false;  // of a federation: any mix of classes is valid
};

struct LabelledData {
  std::unique_ptr<ExampleStore> train;
  std::unique_ptr<ExampleStore> held_out;
  uint64_t fingerprint = 0;  // of the parsed examples, in order
  LabelNames labels = {};
  std::shared_ptr<const FeatureScaler> scaler = {};  // fitted
};

// Reads each file once.
// Errors: INVALID_ARGUMENT unless both sets have both classes; those of
//         ReadExamples, LabelSet and ExampleStore.
absl::StatusOr<LabelledData> LoadLabelledData(const DataPaths& paths,
                                              const ExampleFormat& format);

}  // namespace paramo
