// Decides from a label alone whether its row is bad. LabelSet learns the labels
// from the rows, so its verdicts would depend on the rows that a worker reads.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "absl/strings/string_view.h"
#include "common/features/example.h"
#include "common/features/label_value.h"

namespace paramo {

// Whether `value` is 1, 0 or -1, which are the classes unless a job names both.
bool IsUsualClass(const LabelValue& value);

// Reads the label of a regression, or one to compare with data.threshold.
// Returns nothing unless the label is a finite 32-bit number.
std::optional<float> ParseTarget(absl::string_view text,
                                 const ExampleFormat& format);
std::string ExplainBadTarget(absl::string_view text,
                             const ExampleFormat& format);

// Follows an error about a number that is no class.
inline constexpr char kNumericLabelAdvice[] =
    "; if the labels are rates, counts or ratings, set `model.task: "
    "regression`, or divide them into two classes with data.threshold";

// Accepts all labels unless the job sets data.max_bad_rows or data.negative.
// Borrows the format. Threads: any.
class LabelCheck {
 public:
  explicit LabelCheck(const ExampleFormat& format);

  bool Accepts(absl::string_view text) const {
    return !is_active_ || IsValid(text);
  }
  // Returns the problem of a label that is not accepted.
  std::string Explain(absl::string_view text) const;

 private:
  bool IsValid(absl::string_view text) const;

  const ExampleFormat& format_;
  const bool is_active_;
  const bool is_numeric_;
  std::vector<std::string> classes_;  // as usually written
  std::vector<LabelValue> values_;    // of classes_
};

}  // namespace paramo
