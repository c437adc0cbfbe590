// Collects the labels of a data set and decides which one is positive.
#pragma once

#include <cstdint>
#include <string>
#include <variant>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/data/example.h"

namespace paramo {

// The labels as first written. Empty for regression and with a threshold, and
// for a class that the data of one federated site lacks.
struct LabelNames {
  std::string positive;
  std::string negative;
};

// Returns the label of a regression or one to compare with data.threshold.
// Errors: INVALID_ARGUMENT unless it is a finite number.
absl::StatusOr<double> NumericLabel(absl::string_view text,
                                    const ExampleFormat& format,
                                    const Position& reader);

// Borrows the format. Threads: one.
class LabelSet {
 public:
  explicit LabelSet(const ExampleFormat& format) : format_(format) {}

  // Returns the label's id, 0 to 2. Spellings of one label share an id.
  // Errors: INVALID_ARGUMENT for a third label, or for a text label without
  //         data.positive.
  absl::StatusOr<uint8_t> Add(absl::string_view text, const Position& reader);

  // Returns the id of the positive label. Requires at least one label.
  // Errors: INVALID_ARGUMENT if data.positive does not occur.
  absl::StatusOr<uint8_t> Positive() const;

  // The same for part of a data set, which may lack a class. The result may be
  // an id that no label has.
  // Errors: INVALID_ARGUMENT if other parts could choose another label.
  absl::StatusOr<uint8_t> PositiveOfPart() const;

  LabelNames Names(uint8_t positive) const;

 private:
  using Value = std::variant<double, std::string>;
  static Value ValueOf(absl::string_view text);
  std::string List() const;

  const ExampleFormat& format_;
  std::vector<std::string> texts_;  // by id, as first written
  std::vector<Value> values_;       // by id
};

}  // namespace paramo
