#include "common/model/unseen_values.h"

#include <algorithm>
#include <cmath>
#include <span>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "common/text/unicode.h"

namespace paramo {
namespace {

// The share must double and gain five points, or cover half of the values that
// used to be known. A small file also needs three standard errors.
bool IsFarAbove(double share, double expected, uint64_t values) {
  const double variance = std::max(expected * (1 - expected), 0.01) / values;
  return share - expected >
         std::max({std::min(expected + 0.05, (1 - expected) / 2),
                   3 * std::sqrt(variance), 0.02});
}

}  // namespace

std::vector<std::string> FieldNames(const ExampleFormat& format) {
  std::vector<std::string> names = format.numeric;
  for (const auto* more : {&format.categorical, &format.multi_valued}) {
    names.insert(names.end(), more->begin(), more->end());
  }
  return names;
}

UnseenValues::UnseenValues(const ExampleFormat& format) {
  for (const std::string& name : FieldNames(format)) {
    fields_.push_back({"column " + Quoted(name)});
  }
  if (fields_.empty()) fields_.push_back({"the feature indices"});
}

std::vector<float> UnseenValues::Shares() const {
  std::vector<float> shares;
  shares.reserve(fields_.size());
  for (const Field& field : fields_) shares.push_back(field.share());
  return shares;
}

std::string UnseenValues::Describe() const {
  std::string text;
  for (const Field& field : fields_) {
    if (field.unseen == 0) continue;
    absl::StrAppendFormat(&text, "%s%d (%.1f %%) in %s",
                          text.empty() ? "" : ", ", field.unseen,
                          100 * field.share(), field.name);
  }
  return text.empty() ? "none" : text;
}

std::vector<std::string> UnseenValues::Warnings(
    std::span<const float> expected) const {
  std::vector<std::string> warnings;
  for (size_t f = 0; f < fields_.size(); ++f) {
    const Field& field = fields_[f];
    const bool known = f < expected.size();
    if (field.unseen == 0 ||
        !(known ? IsFarAbove(field.share(), expected[f], field.values)
                : field.share() > 0.5)) {
      continue;
    }
    warnings.push_back(absl::StrFormat(
        "%.1f %% of the values in %s never occurred in training%s and add "
        "nothing to the scores; check that they are written as in the "
        "training data%s; rows that have expired or were dropped by max_rows "
        "also count",
        100 * field.share(), field.name,
        known
            ? absl::StrFormat(" (%.1f %% in held-out data)", 100 * expected[f])
            : "",
        field.sample.empty() ? "" : ", for example " + field.sample));
  }
  return warnings;
}

}  // namespace paramo
