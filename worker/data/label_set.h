// Collects the labels of a data set and decides which one is positive.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/features/example.h"
#include "common/features/label_value.h"

namespace paramo {

// The labels as first written. Empty for regression and with a threshold, and
// for a class that the data of one federated site lacks.
struct LabelNames {
  std::string positive;
  std::string negative;
};

inline constexpr size_t kLabelsMax = 3;

struct Label {
  uint32_t id = 0;   // below kLabelsMax; the class if there is a threshold
  float target = 0;  // for regression
};

// Borrows the format. Threads: one.
class LabelSet {
 public:
  explicit LabelSet(const ExampleFormat& format) : format_(format) {}

  // Whether labels are numbers to predict or to compare with a threshold.
  bool numeric() const {
    return format_.regression || format_.threshold.has_value();
  }

  // Spellings of one label share an id.
  // Errors: INVALID_ARGUMENT for a third label, a text label without
  //         data.positive, or a numeric one that is not a finite number.
  absl::StatusOr<Label> Add(absl::string_view text, const Position& reader);

  // Returns the id of the positive label. Requires at least one label. If a
  // trained model's data has only its negative label, no label has this id.
  // Errors: INVALID_ARGUMENT if data.positive does not occur.
  absl::StatusOr<uint8_t> Positive() const;

  // The same for part of a data set, which may lack a class. The result may be
  // an id that no label has.
  // Errors: INVALID_ARGUMENT if other parts could choose another label.
  absl::StatusOr<uint8_t> PositiveOfPart() const;

  LabelNames Names(uint8_t positive) const;

 private:
  absl::StatusOr<uint8_t> FindId(absl::string_view text,
                                 const Position& reader);
  std::string ExplainThirdLabel(absl::string_view text) const;
  std::string List() const;

  const ExampleFormat& format_;
  std::vector<std::string> texts_;  // by id, as first written
  std::vector<LabelValue> values_;  // by id
};

}  // namespace paramo
