// Loads the training and held-out examples of a binary classifier.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/features/example.h"
#include "worker/data/bad_rows/bad_row_report.h"
#include "worker/data/example_store.h"
#include "worker/data/label_set.h"
#include "worker/data/split/row_split.h"

namespace paramo {

struct DataPaths {
  std::string file;       // a file, folder or glob
  std::string test_file;  // likewise; if empty, one example in 20 is held out
  std::string cache_dir;
  bool one_site = false;  // of a federation: any mix of classes is valid
  Threads threads = {};   // that parse the files and fill batches
};

// Returns the files of paths.file that a job of `format` trains on.
// Errors: those of FindTrainingFiles.
absl::StatusOr<std::vector<DataFile>> ListTrainingFiles(
    const DataPaths& paths, const ExampleFormat& format);

// The labels of a run's training examples.
struct LabelTotals {
  uint64_t examples = 0;
  // The positives' share of all weight, or the mean label of a regression.
  double mean = 0;
  double deviation = 0;
};

struct LabelledData {
  std::unique_ptr<Dataset> train;
  std::unique_ptr<Dataset> held_out;
  uint64_t fingerprint = 0;  // of the parsed examples, in order
  LabelNames labels = {};
  std::shared_ptr<FeatureScaler> scaler = {};  // fitted
  SplitRule split = SplitRule::kOrder;
  RunFiles files = {};
  BadRowCounts bad_rows = {};  // that were skipped
  LabelTotals train_labels = {};
};

struct ClassCounts {
  uint64_t examples = 0;
  uint64_t positives = 0;
};

// Adds a training example to the statistics. Its label's id is its class.
void ObserveExample(const StoredExample& example, const ExampleFormat& format,
                    FeatureScaler& scaler);

// `scaler` has observed the examples that `train` counts.
LabelTotals SumUpLabels(ClassCounts train, const FeatureScaler& scaler,
                        const ExampleFormat& format);

// Logs the counts. `has_left_out` says whether test rows were trained.
// Errors: INVALID_ARGUMENT if the training or test files are empty, or a new
//         classifier's training data lacks a class.
absl::Status CheckSplit(ClassCounts train, ClassCounts held_out,
                        const DataPaths& paths, const ExampleFormat& format,
                        bool has_left_out = false);

// Reads each file once.
// Errors: those of CheckSplit, ReadBlock, LabelSet and ExampleStore.
absl::StatusOr<LabelledData> LoadLabelledData(const DataPaths& paths,
                                              const ExampleFormat& format);

}  // namespace paramo
