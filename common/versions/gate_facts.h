// What the gate knows of a version besides its metrics.
#pragma once

#include <cstddef>
#include <map>
#include <optional>
#include <string>

#include "absl/strings/string_view.h"

namespace paramo::versions {

// The record of a model that holds the GateFacts of its last finished run.
inline constexpr char kGateRecord[] = "worker/gate";
// A page of 1,024 versions with this many columns has about 25 MiB.
inline constexpr size_t kGateColumnsMax = 256;

// The keys of release.gate that bound a figure.
inline constexpr char kMinAuc[] = "min_auc";
inline constexpr char kMaxLoss[] = "max_loss";
inline constexpr char kMaxCalibrationError[] = "max_calibration_error";

// One column in one day's rows. Zeros count as empty, because how often an
// amount or a flag is set varies far more than its unit.
struct ColumnFigures {
  double filled = 0;   // the share of the rows with a value
  double numbers = 0;  // that the next two describe; 0 for categories
  double mean = 0;
  double deviation = 0;
};

// The loss that a training loop has reported with its steps.
struct TrainingLoss {
  double first = 0;  // the highest of its first steps
  double last = 0;   // the median of its last steps
  double steps = 0;
};

struct GateFacts {
  bool is_unfinished = false;  // its run, when the version was published
  double held_out_examples = 0;
  std::map<std::string, ColumnFigures> columns = {};
  std::map<std::string, double> bounds = {};
  std::optional<TrainingLoss> training_loss = {};
};

// These are defined beside the registry's format, which has the same JSON.
std::string EncodeGateFacts(const GateFacts& facts);
// Accepts any bytes, and returns no facts for malformed ones.
GateFacts DecodeGateFacts(absl::string_view json);

}  // namespace paramo::versions
