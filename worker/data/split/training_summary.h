// What a model remembers of the data of its finished runs
// (docs/formats/model.md).
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "worker/data/label_set.h"

namespace paramo {

struct TrainingSummary {
  struct Key {
    uint64_t key = 0;
    float uses = 0;    // by training examples
    float weight = 0;  // at the end of the last run
  };
  struct Totals {
    double examples = 0;
    float curvature = 0;  // see Evaluation
    float bias = 0;       // at the end of the last run
  };
  // The order of a file's rows, which SplitRule::kPlaceInFile depends on.
  struct Order {
    uint64_t file = 0;
    uint64_t hash = 0;  // 0 if the file has come in several orders
  };

  // Returns zeros for an unknown key.
  Key Find(uint64_t key) const;

  std::vector<uint64_t> files;   // fingerprints, ascending
  std::vector<uint64_t> sample;  // the smallest hashes of rows, ascending
  // These are kept only with model.l2.
  Totals totals;
  // Ascending. A cluster stores the uses as the tags of its rows instead.
  std::vector<Key> keys;
  std::vector<Order> orders = {};  // ascending by file
  // RowHash::values of the trained rows in the last test file; ascending.
  std::vector<uint64_t> trained_tests = {};
};

struct EarlierTraining {
  LabelNames labels;
  TrainingSummary summary;
};

std::string EncodeTrainingSummary(const TrainingSummary& summary);
// No bytes are an empty summary. Errors: DATA_LOSS.
absl::StatusOr<TrainingSummary> DecodeTrainingSummary(absl::string_view bytes);

}  // namespace paramo
