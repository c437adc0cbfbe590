// Connects a FeatureModel to data sets, for training and evaluation.
#pragma once

#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "common/features/example.h"
#include "common/features/feature_scaler.h"
#include "common/model/feature_model.h"
#include "worker/data/dataset.h"
#include "worker/data/files/run_files.h"
#include "worker/model/key_totals.h"
#include "worker/model/sparse_model.h"
#include "worker/model/taper.h"

namespace paramo {

struct ClassifierData {
  const Dataset& train;
  const Dataset& held_out;
  ExampleFormat format;
  const FeatureScaler* scaler = nullptr;  // needed for regression
  // The objective is the sum of the weighted losses plus l2 / 2 times the
  // squares of all parameters except the biases.
  double l2 = 0;
  bool test_file = false;  // whether `held_out` has files of its own
  RunFiles files = {};
  std::vector<uint64_t> seeds = {};  // of each table's initial rows, for `l2`
  // Of `train`, for `l2`. Empty if each step gets its uses from SetKeyUses.
  const KeyTotals* totals = nullptr;
  std::optional<double> mean_label = {};  // of `train`
  std::string cache_dir = "/var/tmp";     // for the scores of `held_out`
  std::optional<Taper> taper = {};
};

// The model reads Batch::sparse, and logs a warning if large feature values
// make the loss diverge. Borrows the data sets and the scaler.
std::unique_ptr<SparseModel> MakeClassifier(std::unique_ptr<FeatureModel> model,
                                            ClassifierData data);

}  // namespace paramo
