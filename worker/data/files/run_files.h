// Compares the files of a run with those of the model's earlier runs. A file is
// identified by its rows, in any order.
#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "absl/status/status.h"
#include "worker/data/files/example_files.h"
#include "worker/data/split/row_hashes.h"
#include "worker/data/split/training_summary.h"

namespace paramo {

struct RunFiles {
  enum class Mode {
    kWhole,  // trains on all files, and model.l2 ignores earlier runs
    // With model.l2, if the data lacks rows of earlier runs:
    kIncrement,  // trains on the new files; the summary stands for the others
    kRepeat,     // nothing is new, so nothing is learned
  };
  Mode mode = Mode::kWhole;
  std::vector<bool> repeated;  // by block: an earlier run trained on its file
  // By block: the fingerprint of its file.
  std::vector<uint64_t> fingerprints;
  // Whether other files than the repeated ones have rows of earlier runs, as
  // far as the summary's sample shows.
  bool has_rewritten_files = false;
  // For the TrainingSummary after this run.
  std::vector<uint64_t> files;
  DistinctHashes sample;
  std::vector<TrainingSummary::Order> orders;  // set by RowSplit
  std::vector<uint64_t> trained_tests;  // updated by ChooseTrainedTestRows
  absl::Status refusal;  // why the run must not train on these files
};

// The blocks from `train_blocks` on are test data. Refuses test files that are
// copies of training files, or that earlier runs trained on. `distinct` says
// whether most rows differ from each other.
RunFiles IdentifyFiles(const ExampleFormat& format,
                       std::span<const DataBlock> blocks, size_t train_blocks,
                       std::span<const BlockRows> rows, bool distinct);

}  // namespace paramo
